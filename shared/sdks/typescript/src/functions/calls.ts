// The calls of one execution, from the code that makes them to their entries.

import { AbandonedCalls } from "./abandoned.js";
import type { Activity } from "./activity.js";
import { type Base, Call, type CallSpec, type Receiver, type StateBase } from "./call.js";
import { digestCaptures, shortDigest } from "./captures.js";
import { ChangedCalls } from "./changes.js";
import type { CallIds } from "./identity.js";
import { currentBranch } from "./promises.js";
import type { Description, JournalEntry } from "./protocol.js";
import { areTwins, RecordedCalls, Trace } from "./recorded.js";
import { SINCE } from "./versions.js";

/** The number of recent calls whose arguments are kept for sharing, in total and per handler. */
const BASES_MAX = 6;
const HANDLER_BASES_MAX = 2;

export interface CallsHost {
  readonly activity: Activity;
  readonly runtime: number;
  /** The number of entries delivered so far. */
  readonly position: number;
  readonly conversation: { readonly base: StateBase | undefined } | undefined;
  /** A call has its ID, and is not settled or cancelled. Returns false to hold it back. */
  onNumbered(call: Call): boolean;
}

export class Calls {
  /** The calls whose entries have not been delivered. */
  readonly pending = new Map<string, Call>();
  /** The calls that have no ID yet, because they match no recorded call exactly. */
  readonly unmatched = new Set<Call>();
  /** The pending calls that this execution has not sent. */
  readonly unsent = new Set<Call>();
  /** The pending calls that cannot be sent until their `needsApproval` has returned. */
  readonly undecided = new Set<Call>();
  /** The pending local and inline calls that it has sent. Only this function can start them. */
  readonly inline = new Set<Call>();
  /** The pending calls whose cancellation has not been sent. */
  readonly cancelled = new Set<Call>();
  /** The unreported IDs of abandoned calls, and of cancelled ones that settled anyway. */
  readonly discarded: string[] = [];
  /** The unmatched calls that are cancelled, and may never have been sent. */
  readonly doubtful = new Set<Call>();
  /** The calls that may ask for an approval. */
  readonly approvals = new Set<Call>();
  readonly recorded = new RecordedCalls();
  readonly changes = new ChangedCalls();
  readonly abandoned = new AbandonedCalls();

  /** The entries without a fingerprint whose calls the code has not made. */
  private readonly kept = new Map<string, { entry: JournalEntry; position: number }>();
  /** The last closure of each stem that has no entry. */
  private readonly closures = new Map<string, Call>();
  /** The closures that took the ID of a later call, and the record that they took. */
  private readonly early = new Map<Call, Description>();
  private bases: Base[] = [];

  constructor(
    private readonly host: CallsHost,
    readonly ids: CallIds,
    private readonly sharesArguments: boolean,
  ) {}

  get size(): number {
    return this.pending.size + this.unmatched.size;
  }

  get all(): Call[] {
    return [...this.pending.values(), ...this.unmatched];
  }

  get bytes(): number {
    return [...this.bases, ...this.all].reduce((sum, { bytes }) => sum + bytes, 0);
  }

  /** Whether the server has the next call of this name. */
  isRecorded(name: string, id?: string): boolean {
    return !this.isGap(this.ids.peek(this.ids.stem(name, id)));
  }

  /** Notes an entry, or an open call if there is no `position`. */
  note(id: string, description: Description | JournalEntry, position?: number): void {
    const call = this.pending.get(id);
    this.changes.note(id, description);
    if (call) call.isRecorded = true;
    else if (position === undefined || description.fingerprint) this.recorded.add(id, description);
    else this.kept.set(id, { entry: description as JournalEntry, position });
  }

  add(name: string, spec: CallSpec, receiver: Receiver): Call {
    const { position } = this.host;
    const stem = this.ids.stem(name, spec.id);
    const stored = this.sharesArguments ? this.host.conversation?.base : undefined;
    const call = new Call(name, stem, spec, receiver, this.trace(), position, this.bases, stored);
    const next = this.ids.peek(stem);
    if (spec.closure && this.host.runtime >= SINCE.hints) this.traceClosure(call, next);
    if (call.mayNeedApproval) this.approvals.add(call);
    if (this.host.runtime >= SINCE.abandonedCalls) this.abandoned.add(call);
    call.isCancelled = spec.signal?.aborted ?? false;
    const id = this.match(call, next);
    if (id === undefined) {
      this.unmatched.add(call);
      if (call.isCancelled) this.cancel(call);
      return call;
    }
    const later = id !== next && spec.closure && this.recorded.get(id);
    if (later) this.early.set(call, { fingerprint: later.fingerprint, hint: later.trace.hint });
    this.number(call, id);
    return call;
  }

  /** Assigns a recorded call's ID to the most similar call. Returns false if none does. */
  adopt(id: string, mayGrow: boolean): boolean {
    const choice = { mayGrow, isOrdered: this.host.activity.isOrdered };
    // A closure that captures changing state can resemble a later call by coincidence.
    const isDesperate = !mayGrow && this.unmatched.size === 0;
    const call = this.recorded.choose(id, isDesperate ? this.early.keys() : this.unmatched, choice);
    if (!call) return false;
    const taken = this.early.get(call);
    if (taken) {
      this.early.delete(call);
      this.pending.delete(call.id);
      this.recorded.add(call.id, taken);
      this.ids.giveBack(call.id);
    }
    this.number(call, id);
    return true;
  }

  /** Assigns IDs to the unmatched calls in order of arrival. Returns false if there are none. */
  numberUnmatched(onlyCancelled: boolean): boolean {
    const calls = [...this.unmatched].filter((call) => call.isCancelled || !onlyCancelled);
    const reserved = onlyCancelled ? this.recorded.ids : undefined;
    for (const call of calls) {
      if (call.id === "") this.number(call, this.ids.peek(call.stem, reserved));
    }
    return calls.length > 0;
  }

  /** Describes a recorded call that the code has not made, with the new one that it waits for. */
  reportMissing(id: string): { missing: string; instead?: string } {
    const waiting = [...this.pending.values(), ...this.unmatched].filter((it) => !it.isCancelled);
    const isNew = (call: Call) => call.id !== "" && !call.isRecorded;
    const instead = waiting.every(isNew) && waiting.find(({ spec }) => spec.kind !== "value");
    return instead ? { missing: id, instead: instead.id } : { missing: id };
  }

  /** Once the server has a call, the journal decides whether its cancellation came in time. */
  cancel(call: Call): void {
    call.isCancelled = true;
    if (this.unmatched.has(call) && !this.recorded.hasRankOf(call)) {
      // A call that was cancelled before it was sent has no record, and was rejected at once.
      if (this.possibleRecord(call)) this.doubtful.add(call);
      else this.number(call, this.gapOf(call) ?? this.ids.peek(call.stem, this.recorded.ids));
      return;
    }
    if (this.pending.get(call.id) !== call) return;
    const isSent = !this.unsent.has(call) && !this.undecided.has(call);
    if (call.isRecorded || isSent) this.cancelled.add(call);
    else this.settle(call, { step: call.id, status: "cancelled" });
  }

  /** Returns a record that may be that of an unmatched call, unless the call has left a gap. */
  possibleRecord(call: Call): string | undefined {
    const isUnsent = this.gapOf(call) !== undefined && !this.recorded.hasRankOf(call);
    return isUnsent ? undefined : this.recorded.firstFor(call);
  }

  settle(call: Call, entry: JournalEntry): void {
    const { base } = call;
    if (base && entry.fingerprint === call.fingerprint && this.sharesArguments) this.addBase(base);
    if (call.isCancelled && !call.isWait && entry.status !== "cancelled") {
      this.discarded.push(call.id);
    }
    this.remove(call);
    call.receiver.settle(entry);
  }

  remove(call: Call): void {
    const { unmatched, undecided, unsent, inline, cancelled, early } = this;
    this.pending.delete(call.id);
    this.abandoned.remove(call);
    for (const set of [unmatched, undecided, unsent, inline, cancelled, early]) set.delete(call);
    this.approvals.delete(call);
    this.doubtful.delete(call);
    if (this.closures.get(call.stem) === call) this.closures.delete(call.stem);
    call.close();
  }

  /** Returns the ID of an unmatched call in order of arrival, if that is a gap in the records. */
  private gapOf(call: Call): string | undefined {
    const free = this.ids.free(call.stem);
    for (const it of this.unmatched) {
      if (it.stem !== call.stem) continue;
      const id: string = free.next().value;
      if (it === call) return this.isGap(id) ? id : undefined;
      if (!this.isGap(id) && !this.recorded.resembles(id, it)) break;
    }
    return undefined;
  }

  /** A call that was withdrawn, or cancelled before it was sent, has left a gap. */
  private isGap(id: string): boolean {
    return !this.recorded.ids.has(id) && !this.kept.has(id);
  }

  private trace(): Trace {
    const { activity } = this.host;
    const { cause, rank } = currentBranch(activity);
    activity.wasResumed ||= !activity.isInTurn;
    const followsIo = activity.hasUsedIo && !activity.isInTurn;
    return new Trace([shortDigest(cause)], !activity.isOrdered, followsIo ? rank : undefined);
  }

  /** Reading captured values is slow, so a closure that cannot be confused with another skips it. */
  private traceClosure(call: Call, next: string): void {
    const sibling = this.closures.get(call.stem);
    this.closures.set(call.stem, call);
    const isTraced = this.recorded.get(next)?.trace.hasCaptures;
    if (!sibling && !isTraced && !call.trace.isUnordered) return;
    for (const it of sibling && this.unsent.has(sibling) ? [sibling, call] : [call]) {
      const captures = !it.trace.hasCaptures && it.spec.closure && digestCaptures(it.spec.closure);
      if (captures) it.trace = it.trace.capturing(captures);
    }
  }

  private match(call: Call, next: string): string | undefined {
    const { activity, runtime } = this.host;
    if (runtime < SINCE.hints || !this.recorded.hasStem(call.stem) || this.kept.has(next))
      return next;
    const isOrdered = activity.isOrdered && !this.recorded.isUnordered;
    if (isOrdered && (this.isGap(next) || !activity.isWaiting)) return next;
    const id = this.recorded.match(call, next);
    return id !== undefined && this.mayTake(call, id) ? id : undefined;
  }

  /** Identical calls keep their order, and one that can be cancelled may own an earlier gap. */
  private mayTake(call: Call, id: string): boolean {
    if (call.trace.rank !== undefined) return true;
    for (const it of this.unmatched) if (areTwins(it, call)) return false;
    if (!call.spec.signal) return true;
    for (const earlier of this.ids.free(call.stem)) {
      if (earlier === id || this.isGap(earlier)) return earlier === id;
    }
    return true;
  }

  private number(call: Call, id: string): void {
    const kept = this.kept.get(id);
    call.id = id;
    call.isRecorded = this.recorded.delete(id) !== undefined || this.kept.delete(id);
    if (call.isRecorded) this.changes.acceptOpen(call);
    else this.changes.checkNew(call);
    this.ids.take(id);
    this.unmatched.delete(call);
    this.doubtful.delete(call);
    this.pending.set(id, call);
    this.unsent.add(call);
    if (kept && kept.position < this.host.position) this.settle(call, kept.entry);
    else if (call.isCancelled) this.cancel(call);
    else if (!this.host.onNumbered(call)) this.unsent.delete(call);
  }

  private addBase(base: Base): void {
    let count = 0;
    this.bases = [base, ...this.bases]
      .filter(({ target }) => target !== base.target || ++count <= HANDLER_BASES_MAX)
      .slice(0, BASES_MAX);
  }
}
