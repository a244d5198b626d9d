// Finds the calls that have lost a race, before a later call or task can repeat them.
//
// The loser of a race keeps running. If the code takes it for timed out and makes it again, both
// would send their effects. The server prevents that once it knows that the first is abandoned.
// Code may still come back to a loser, so it is reported as late as possible.

import type { Call } from "./call.js";
import type { PromiseNode } from "./promises.js";

/** A call that is pending, or has settled after losing. */
class Contender {
  /** Set once it has settled: the promises that have its result, and their reads by then. */
  private unread: { nodes: PromiseNode[]; reads: number } | undefined;

  constructor(
    readonly call: Call,
    readonly node: PromiseNode,
  ) {}

  get isPending(): boolean {
    return !this.unread && !this.node.isSettled && !this.call.isCancelled;
  }

  get isLost(): boolean {
    const { unread } = this;
    return unread ? unread.reads === readsOf(unread.nodes) : this.isPending && this.node.hasLost;
  }

  /** The promises that its result has reached or would reach. */
  get branch(): PromiseNode[] {
    return this.unread?.nodes ?? this.node.branch();
  }

  /** Returns whether it settles without a reader. */
  settle(): boolean {
    if (!this.isLost) return false;
    const nodes = this.branch;
    this.unread = { nodes, reads: readsOf(nodes) };
    return true;
  }
}

/** Calls that overlap in time and have something in common. */
class Groups {
  private readonly groups = new Map<
    string,
    { last: Contender; pending: number; isPool: boolean }
  >();

  /** Returns the previous call, and whether the code has awaited two at once, as a pool does. */
  add(key: string, next: Contender): { last?: Contender; isPool: boolean } {
    const group = this.groups.get(key);
    const last = group?.last;
    const isPool = (group?.isPool || (last?.isPending && !last.isLost)) ?? false;
    this.groups.set(key, { last: next, pending: (group?.pending ?? 0) + 1, isPool });
    return { ...(last && { last }), isPool };
  }

  /** A last call that `isUnread` stays, for the next one to find. */
  remove(key: string, settled: Contender, isUnread: boolean): void {
    const group = this.groups.get(key);
    if (!group || --group.pending > 0) return;
    const isKept = group.last === settled ? isUnread : group.last.isLost;
    if (group.isPool || !isKept) this.groups.delete(key);
  }
}

/** An earlier call whose effects a new one may repeat. */
interface Loser {
  contender: Contender;
  branch: PromiseNode[];
  isIdentical: boolean;
}

export class AbandonedCalls {
  private readonly pending = new Map<Call, Contender>();
  private readonly identical = new Groups();
  private readonly sameTarget = new Groups();
  /** The unreported calls outside pools. */
  private readonly steps = new Set<Contender>();
  private readonly tasks = new Set<Contender>();
  private readonly repeated = new Map<Call, Loser[]>();

  add(call: Call): void {
    const { node } = call.receiver;
    if (!node || call.isWait || call.spec.step.uses === "input") return;
    const own = new Contender(call, node);
    const [twin, sibling] = [
      this.identical.add(call.fingerprint, own),
      this.sameTarget.add(call.spec.target, own),
    ];
    if (sibling.isPool && sibling.last?.isPending && !sibling.last.isLost)
      this.forget(sibling.last);
    // Any task may make the call of a step.
    const related = new Set(isTask(call) ? [...this.tasks, ...this.steps] : this.tasks);
    const identical = twin.isPool ? undefined : twin.last;
    if (identical) related.add(identical);
    const losers = [...related].filter((it) => it.isLost);
    const toLoser = (it: Contender) => ({
      contender: it,
      branch: it.branch,
      isIdentical: it === identical,
    });
    if (losers.length > 0) this.repeated.set(call, losers.map(toLoser));
    this.pending.set(call, own);
    if (!sibling.isPool) (isTask(call) ? this.tasks : this.steps).add(own);
  }

  /** Call it before the promise of a call settles. */
  remove(call: Call): void {
    const own = this.pending.get(call);
    if (!own) return;
    const isUnread = own.settle();
    this.pending.delete(call);
    this.repeated.delete(call);
    this.identical.remove(call.fingerprint, own, isUnread);
    this.sameTarget.remove(call.spec.target, own, false);
    if (!isUnread) this.forget(own);
  }

  /** Whether `takeBefore` must be called before a call is sent. */
  mayRepeat(call: Call): boolean {
    return this.repeated.has(call);
  }

  /** Returns the IDs to report before a new call, and sets its `overtakes`. Call it when idle. */
  takeBefore(call: Call): string[] {
    const [own, abandoned] = [this.pending.get(call)?.branch ?? [], [] as string[]];
    for (const { contender, branch, isIdentical } of this.repeated.get(call) ?? []) {
      // A branch that has lost still receives the results of its own calls.
      if (own.some((it) => branch.includes(it)) || !(isIdentical || contender.isLost)) continue;
      if (contender.isPending && !isIdentical && !isTask(call)) {
        call.overtakes.push(contender.call.id);
      } else {
        abandoned.push(contender.call.id);
        this.forget(contender);
      }
    }
    this.repeated.delete(call);
    return abandoned;
  }

  /** Returns the IDs of the losers that the code has ended without reading. */
  takeAll(): string[] {
    const all = new Set([...this.pending.values(), ...this.steps, ...this.tasks]);
    for (const calls of [this.pending, this.steps, this.tasks]) calls.clear();
    return [...all].filter((it) => it.isLost && it.call.id).map((it) => it.call.id);
  }

  private forget(contender: Contender): void {
    this.steps.delete(contender);
    this.tasks.delete(contender);
  }
}

function isTask(call: Call): boolean {
  return call.spec.step.uses === "task";
}

function readsOf(nodes: PromiseNode[]): number {
  return nodes.reduce((sum, { reads }) => sum + reads, 0);
}
