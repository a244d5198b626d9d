// Follows `Promise.race` and its siblings in one function, and withdraws the calls that lose.
//
// A member is either a call, perhaps through `then`, or some other promise. Nothing shows which
// calls the other promises await, so those are only watched until they settle.

import { CallCancelled } from "../errors.js";
import type { Call } from "./call.js";
import { CallPromise, Link, unobserved } from "./call-promise.js";
import type { Execution } from "./execution.js";
import type { Result } from "./result.js";
import { SINCE } from "./versions.js";

type Combinator = "all" | "allSettled" | "any" | "race";

export class NativeRaces {
  /** The number of other promises that have lost and then settled, and those with a value. */
  settledLosers = 0;
  unreadValues = 0;
  /** Whether any such promise has lost while it was pending. */
  hasOtherLosers = false;

  /** By such a promise, whether it has lost its last race. */
  private readonly others = new WeakMap<object, boolean>();
  /** Those that have lost since the last `review`, with whether they had waited for an event. */
  private readonly undecided = new Map<object, boolean>();
  /** Those whose `Promise.all` has failed. They have lost no race, so the task must await them. */
  private readonly siblings = new WeakSet<object>();
  private readonly lost = new Set<Result>();
  /** The withdrawn calls that the code has asked for again. */
  private readonly revived = new Set<Call>();

  constructor(private readonly execution: Execution) {}

  combine(
    name: Combinator,
    given: unknown[],
    original: (members: unknown[]) => Promise<unknown>,
  ): Promise<unknown> {
    // A lazy thenable would start its work again for a second reader.
    const members = given.map((it) => (it instanceof CallPromise ? it : Promise.resolve(it)));
    const links = members.flatMap((it) => CallPromise.linkOf(it) ?? []);
    const link = new Link([...new Set(links.flatMap(({ sources }) => sources))]);
    const { promise, resolve, reject } = CallPromise.create(link);
    const { turns, cleanup } = this.execution;
    for (const member of links) member.addReader(link);
    for (const member of members) if (this.others.has(member)) this.others.set(member, false);
    // These two swallow rejections, so code without any `catch` would outlive its cancellation.
    const cancellation = (name === "any" || name === "allSettled") && !cleanup?.hasBegun && cleanup;
    const finish = (outcome: unknown, isError: boolean) => {
      const hasLosers = name === "race" || (name === "all" ? isError : name === "any" && !isError);
      if (hasLosers) this.decide(name, link, members, this.execution.turns > turns);
      const hasFailed = name === "all" && isError && !(outcome instanceof CallCancelled);
      if (hasFailed && this.execution.runtime >= SINCE.plainRaces) this.noteSiblings(members);
      const reasons = cancellation && isError === (name === "any") ? reasonsOf(outcome) : [];
      if (cancellation && reasons.includes(cancellation.error)) reject(cancellation.error);
      else (isError ? reject : resolve)(outcome);
    };
    void unobserved(() => original(members)).then(
      (value) => finish(value, false),
      (error) => finish(error, true),
    );
    return promise;
  }

  /** Returns the next change, if any. Call it when the code is idle, so that races are decided. */
  review(): (() => void) | undefined {
    const { calls } = this.execution;
    if (this.lost.size + this.undecided.size + this.revived.size === 0) return undefined;
    const hasWaited = this.undecided.values().some(Boolean);
    this.hasOtherLosers ||= this.undecided.size > 0;
    this.undecided.clear();
    for (const call of hasWaited ? calls.pending.values() : []) {
      call.result.loss ??= "suspected";
      calls.losers.add(call);
    }
    for (const { call, loss, link, isSettled } of this.lost) {
      const isLost = loss === "race" && !isSettled && !link.isWanted;
      if (isLost && call?.mayWaitForApprover && !call.isCancelled) this.withdraw(call);
    }
    this.lost.clear();
    for (const call of this.revived) {
      this.revived.delete(call);
      if (call.result.link.isWanted) return () => this.execution.repeat(call);
      call.result.whenRead = () => this.revived.add(call);
    }
    return undefined;
  }

  private decide(name: Combinator, race: Link, members: Promise<unknown>[], hasWaited: boolean) {
    for (const member of members) {
      const link = CallPromise.linkOf(member);
      const pending = link?.sources.filter((it) => !it.isSettled) ?? [];
      link?.removeReader(race);
      this.siblings.delete(member);
      for (const result of pending) {
        result.loss = name === "all" ? "all" : "race";
        result.hasCodeLeft = false;
        this.lost.add(result);
        if (result.call) this.execution.calls.losers.add(result.call);
      }
      if (pending.length === 0) this.watch(member, hasWaited);
    }
    this.execution.onProgress();
  }

  private noteSiblings(members: Promise<unknown>[]): void {
    for (const member of members) {
      this.siblings.add(member);
      for (const result of CallPromise.linkOf(member)?.sources ?? []) {
        result.hasCodeLeft = result.link.hasCallbacks;
      }
    }
  }

  /** A member that has already settled, such as the winner, leaves `undecided` within this turn. */
  private watch(member: Promise<unknown>, hasWaited: boolean): void {
    const isWatched = this.others.has(member);
    this.others.set(member, true);
    this.undecided.set(member, hasWaited);
    if (isWatched) return;
    const onSettled = (value?: unknown) => {
      const hasLost = this.others.get(member);
      this.others.delete(member);
      if (this.undecided.delete(member) || !hasLost) return;
      if (!this.siblings.has(member)) this.settledLosers++;
      if (value !== undefined) this.unreadValues++;
    };
    unobserved(() => member.then(onSettled, () => onSettled()));
  }

  /**
   * The code takes such a call for timed out, so a late approval must not run it. The server ends
   * no call that is running, and the code may still ask for the result, so nothing is rejected.
   */
  private withdraw(call: Call): void {
    const { calls } = this.execution;
    const { result } = call;
    if (calls.pending.get(call.id) !== call) return;
    call.settle = (entry) => {
      if (entry.status === "cancelled" && !call.isCancelled) this.revived.add(call);
      else result.settle(entry);
    };
    // A call that has started awaits no approval, and keeps its retries.
    if (call.hasStarted && !call.spec.step.approval) return;
    result.whenRead = () => call.isCancelled || calls.cancelled.delete(call);
    calls.withdraw(call);
  }
}

/** Returns the errors in the outcome of `Promise.any` or `Promise.allSettled`. */
function reasonsOf(outcome: unknown): unknown[] {
  if (outcome instanceof AggregateError) return outcome.errors;
  return (outcome as PromiseRejectedResult[]).map(({ reason }) => reason);
}
