// A function's running code and its position in the journal. It outlives attempts while cached.
//
// The code runs in *turns*. Each starts with one event, such as an entry or a timer, and ends when
// its microtasks have run. Replay repeats the same events in the same order.

import { setImmediate, setTimeout } from "node:timers";
import type { RunningTurn } from "../conversations/running-turn.js";
import { AttemptEnded, CallCancelled, Permanent } from "../errors.js";
import type { TaskOrigin } from "../tenancy.js";
import { describe } from "../worker/diagnostics.js";
import { Masker } from "../worker/masker.js";
import { runInScope, type Scope } from "../worker/process-guard.js";
import { Activity, afterMicrotasks } from "./activity.js";
import type { Call, CallSpec, Receiver } from "./call.js";
import { Calls } from "./calls.js";
import { Cleanup } from "./cleanup.js";
import { checkDoubtfulHandovers, refuseMixedContext, retain } from "./contention.js";
import { executions, runInTask, runOutsideTask } from "./context.js";
import type { TaskContext, TaskDefinition } from "./definitions.js";
import { CallIds } from "./identity.js";
import { watchModelRequests } from "./model-requests.js";
import {
  announceAsync,
  currentOrigin,
  markAsRead,
  observeCallers,
  type PromiseNode,
  startBranch,
} from "./promises.js";
import { type Description, type JournalEntry, RUNTIME, type SyncResponse } from "./protocol.js";
import { Result } from "./result.js";
import { sizeOf } from "./sharing.js";
import { Signals } from "./signals.js";
import { Streams } from "./streams.js";
import { TimedOutCalls } from "./timed-out.js";
import { followTimeoutSignals } from "./timeout-signal.js";
import { Timers } from "./timers.js";
import { SINCE } from "./versions.js";

/** Unwound code that makes more calls than this is retrying them for ever, and is left waiting. */
const UNWOUND_CALLS_MAX = 10_000;
/** How long after a timer is due its function may resume here, before the timer is released. */
const RESUME_MS = 5000;

export type Ending = { output: unknown } | { error: unknown };

/** The attempt that runs the code, or its suspension. */
export interface Runner {
  /** The code has run, or can continue. */
  onActivity?(): void;
  /** The code has done something after its suspension. */
  onStirred?(isDiscarded: boolean): void;
  log?(line: string): void;
  clock(): number;
}

export class Execution implements Scope {
  readonly activity = new Activity(this);
  readonly masker = new Masker();
  readonly streams = new Streams(this);
  calls: Calls;
  timers: Timers;
  /** Set in a cleanup step. */
  cleanup: Cleanup | undefined;
  /** Set once the function of a conversation has read its state. */
  conversation: RunningTurn | undefined;
  /** The number of entries received, and the number delivered. */
  received = 0;
  position = 0;
  run: unknown;
  /** The version of the replay rules that apply to the journal. */
  runtime = RUNTIME;
  /** The most calls that the server has reported, by which it detects lost writes. */
  recorded = 0;
  /** Whether it has received all entries that its calls so far may have caused. */
  isCurrent = true;
  /** The meters that the leases of the task limit. */
  limited: readonly string[] = [];
  /** Whether the function itself has needed an approval. */
  isApproved = false;
  /** Whether the function itself has sensitive values. */
  isSensitive = false;
  ending: Ending | undefined;
  /** The number of calls, cancellations and timers of the code. */
  actions = 0;
  /** The number of its calls that ask a model, through any adapter. */
  modelCalls = 0;
  /** How often the code has continued. */
  resumptions = 0;
  /** The unfinished work of `hold`. */
  holds = 0;
  /** The call whose entry started this turn, if nothing of this function awaits it. */
  floatingCall: { id: string; ends: PromiseNode[] } | undefined;
  /** Why the code must be replayed before it continues. */
  readonly replayReasons = new Set<string>();
  /** Each throws if the code has returned without finishing something. */
  readonly returnChecks: (() => void)[] = [];

  private readonly signals = new Signals({
    fetch: (name, spec, receiver) => this.add(name, spec, receiver),
    cancel: (call) => this.cancel(call),
    hasEnded: () => this.ending !== undefined,
    lookAhead: (call) => {
      const isKnown = call.isRecorded || (call.id !== "" && !this.calls.unsent.has(call));
      return this.signalEntries.get(call.id) ?? (isKnown && this.isCurrent ? undefined : "unknown");
    },
    fail: (error) => this.fail(error),
    warn: (message) => this.warn(message),
  });
  private readonly timedOut = new TimedOutCalls({
    cancel: (call) => this.cancel(call),
    repeat: (call, receiver) => this.repeat(call, call.spec, receiver),
    warn: (message) => this.warn(message),
  });
  /** The undelivered entries by position. */
  private readonly entries = new Map<number, JournalEntry>();
  /** Those that have a signal, by call. */
  private readonly signalEntries = new Map<string, JournalEntry>();
  /** The calls whose undelivered entries say that the code has cancelled them. */
  private readonly cancellations = new Set<string>();
  private readonly markers = new Map<string, boolean>();
  private readonly warned = new WeakSet<Call>();
  private readonly discardListeners: (() => void)[] = [];
  /** The calls since the last `review`. */
  private fresh: { name: string; spec: CallSpec; receiver: Receiver; isDropped?: true }[] = [];
  /** The receivers of the calls that will never be sent. */
  private dropped: Receiver[] = [];
  /** In a cleanup step, its own open calls. */
  private ownOpen: [string, Description][] = [];
  private runner: Runner | undefined;
  private readonly taskSignal = new TaskSignal();
  private amend: ((spec: CallSpec) => CallSpec) | undefined;
  private deliveredBytes = 0;
  /** The length of the journal when the attempt began, and at the last suspension. */
  private backlog = 0;
  private suspendedAt = 0;
  private isRepeating = false;
  private isEndingReviewed = false;
  private unwoundCalls = 0;
  private state: "new" | "running" | "suspended" | "discarded" | "unwound" = "new";

  constructor(
    readonly definition: TaskDefinition,
    readonly task: string,
    readonly step: string,
    readonly origin: TaskOrigin,
    /** The `replayReasons` of the executions that this one replaces. */
    readonly replayedFor: ReadonlySet<string> = new Set(),
  ) {
    this.calls = new Calls(this, new CallIds(step), true);
    this.timers = new Timers(this, step);
    followTimeoutSignals();
    watchModelRequests();
  }

  /** The calls whose entries have not been delivered. */
  get pending(): Map<string, Call> {
    return this.calls.pending;
  }

  /** The IDs of the recorded calls that the code has not made yet. */
  get expected(): Set<string> {
    return this.calls.recorded.ids;
  }

  /** Estimates the data that the code may be holding. */
  get bytes(): number {
    return this.calls.bytes + this.deliveredBytes;
  }

  get nextEntry(): JournalEntry | undefined {
    const isAtCancellation = this.isBeforeCleanup && this.position === this.cleanup?.terms.at;
    return isAtCancellation ? undefined : this.entries.get(this.position);
  }

  /** Whether the code is repeating what an earlier attempt did, or what a later one will do. */
  get isReplaying(): boolean {
    if (this.state === "discarded") return this.runner !== undefined;
    return this.state === "unwound" || this.isRepeating;
  }

  /** Whether an earlier attempt may have seen more than this one has so far. */
  get isCatchingUp(): boolean {
    const end = this.cleanup?.hasBegun === false ? this.cleanup.terms.at : this.backlog;
    if (this.position < end || this.timers.isBehind) return true;
    return this.position === end && this.expected.size > 0;
  }

  /** Whether the journal shows that an earlier attempt got beyond this point. */
  get wasPassed(): boolean {
    if (this.expected.size > 0 || (!this.cleanup && this.position < this.suspendedAt)) return true;
    return [...this.cancellations].some((id) => this.pending.get(id)?.isCancelled === false);
  }

  get isBeforeCleanup(): boolean {
    return this.cleanup?.hasBegun === false;
  }

  /** Whether a timer that is due may fire at once. */
  get isLive(): boolean {
    const isBehind = this.position < this.backlog || this.timers.isBehind || this.isBeforeCleanup;
    const isHeld = this.holds + this.blockers.length > 0 || this.streams.canAdvance;
    return this.state === "running" && !isBehind && !isHeld;
  }

  /** The waits that the server must have answered before the next event. */
  get blockers(): Call[] {
    return this.signals.blockers;
  }

  /** Whether unread signals go back to their mailboxes, rather than to a successor. */
  get returnsSignals(): boolean {
    return this.runtime >= SINCE.signalOffers && !this.signals.isSealed;
  }

  /** The waits whose signals the code has not received, including those of undelivered entries. */
  get unread(): string[] {
    return [...this.signals.unread, ...this.signalEntries.keys()];
  }

  get isInTurn(): boolean {
    return this.activity.isInTurn;
  }

  get isSuspended(): boolean {
    return this.state === "suspended";
  }

  get isDiscarded(): boolean {
    return this.state === "discarded" || this.state === "unwound";
  }

  get hasPendingCalls(): boolean {
    return this.calls.size > 0;
  }

  /** Whether the code is certainly working or waiting outside the journal. */
  get isComputing(): boolean {
    return !this.ending && !this.hasPendingCalls;
  }

  /** Whether the code waits for a promise that something outside the task would settle. */
  get awaitsCallback(): boolean {
    if (!this.activity.isWaiting) return false;
    // Behind a step that is open, such promises are the function's own queue.
    return !this.isSuspended || this.calls.all.every((call) => call.isWait);
  }

  clock(): number {
    return this.runner?.clock() ?? Date.now();
  }

  log(line: string): void {
    if (this.state === "running") this.runner?.log?.(line);
  }

  /** Takes the terms of the journal from the first response, before its entries. */
  configure({ runtime = 1, cleanup, delivered = 0 }: SyncResponse): void {
    if (this.state !== "new" || this.received > 0) return;
    this.runtime = runtime;
    this.suspendedAt = delivered;
    if (cleanup) {
      this.cleanup = new Cleanup(cleanup, this.task, this.step, this.definition.registry.cleanup);
      this.calls = new Calls(this, new CallIds(cleanup.function), false);
      this.timers = new Timers(this, cleanup.function);
    }
    if (runtime < SINCE.nativeTimers) this.timers.release();
  }

  receive(entry: JournalEntry): void {
    const position = this.received++;
    this.entries.set(position, entry);
    if (this.isBeforeCleanup && position >= (this.cleanup?.terms.at ?? 0)) return;
    if (entry.signal_at_ms !== undefined) this.signalEntries.set(entry.step, entry);
    if (Timers.owns(entry.step)) this.timers.receive(entry.step, entry);
    else {
      this.calls.note(entry.step, entry, position);
      if (entry.status === "cancelled") this.cancellations.add(entry.step);
    }
  }

  /** Notes that the server has an open call. */
  noteOpen(id: string, description: Description): void {
    if (Timers.owns(id)) this.timers.receive(id);
    else if (this.isBeforeCleanup && id.startsWith(`${this.step}.`)) {
      this.ownOpen.push([id, description]);
    } else if (!this.cleanup?.hasBegun || id.startsWith(`${this.step}.`)) {
      this.calls.note(id, description);
    }
  }

  /** Starts or resumes the code, once the journal has been read. */
  attach(runner: Runner, input: unknown): void {
    const isNew = this.state === "new";
    this.runner = runner;
    this.backlog = this.received;
    this.state = "running";
    if (!isNew) return;
    this.deliveredBytes = sizeOf(input);
    const context = this.taskSignal.context(this.task);
    const main = async () => {
      try {
        const output = await this.definition.body(input as never, context);
        for (const check of this.returnChecks) check();
        this.end({ output });
      } catch (error) {
        this.end({ error });
      }
    };
    const start = () => {
      announceAsync("main");
      markAsRead(main());
    };
    this.turn(() => this.inTask(start));
  }

  /** Warns once about each approval that would run a call which the code no longer awaits. */
  warnOfLostApprovals(): void {
    const { approvals } = this.calls;
    for (const call of this.runtime >= SINCE.abandonedCalls ? approvals : []) {
      const { id, spec, receiver, isCancelled } = call;
      if (isCancelled || !spec.step.approval || receiver.node?.isWanted !== false) continue;
      if (this.warned.has(call)) continue;
      this.warned.add(call);
      this.warn(
        `${id} has lost a race, but still runs if it is approved. To withdraw it, pass a ` +
          "`signal` and abort it, such as { signal: AbortSignal.timeout(ms) }",
      );
    }
  }

  suspend(suspension: Runner): void {
    if (this.state !== "running") return;
    this.state = "suspended";
    this.runner = suspension;
  }

  /** Runs an event of the code. `cause` identifies the branches that continue from it. */
  turn(event: () => void, cause = ""): void {
    const isRepeated =
      this.position <= this.suspendedAt && this.suspendedAt > (this.cleanup?.terms.at ?? 0);
    const isOvertaken = this.position <= this.backlog && this.expected.size > 0;
    this.isRepeating = isRepeated || isOvertaken || this.isBeforeCleanup;
    this.activity.beginTurn(() => {
      this.floatingCall = undefined;
      this.followRaces();
    });
    startBranch(cause, event);
    this.onResumed();
  }

  end(ending: Ending): void {
    if (this.cleanup?.hasBegun) this.cleanup.ending ??= ending;
    else this.ending ??= this.cleanup ? { output: null } : ending;
    this.onAction();
  }

  /** Has the code discarded and replayed, unless this attempt has done that for the same reason. */
  replayOnce(reason: string): boolean {
    if (this.replayedFor.has(reason)) return false;
    this.replayReasons.add(reason);
    this.onAction();
    return true;
  }

  /** Fails the function, even if its code has returned. */
  fail(error: unknown): void {
    if (!this.ending || "output" in this.ending) this.ending = { error };
    this.onAction();
  }

  onStrayError(error: unknown, isRejection = false): void {
    // The code has no use for a branch that it has cancelled.
    if (isRejection && error instanceof CallCancelled) return;
    if (this.cleanup) this.cleanup.onStrayError(error);
    else this.end({ error: isRejection ? unhandled(error) : error });
  }

  abort(reason: unknown): void {
    this.inTask(() => this.taskSignal.abortController().abort(reason));
  }

  /** Calls `listener` when the execution is discarded, whether or not its code has ended. */
  onDiscard(listener: () => void): void {
    this.discardListeners.push(listener);
  }

  /** Abandons the code. Its promises do not settle, so no `catch` or `finally` block runs. */
  discard(): void {
    if (this.isDiscarded) return;
    if (!this.isSuspended) this.runner = undefined;
    this.state = "discarded";
    executions.delete(this);
    this.activity.close();
    this.timers.abandon(this.ending !== undefined);
    if (this.hasPendingCalls || this.timers.isAwaited || this.dropped.length > 0) retain(this);
    for (const listener of this.discardListeners.splice(0)) runOutsideTask(listener);
  }

  /** Rejects the calls of discarded code, so that it releases what other functions wait for. */
  unwind(): void {
    this.state = "unwound";
    this.turn(() => this.rejectAll(abandonment()));
    afterMicrotasks(() => this.turn(() => this.timers.expire()));
  }

  call(prefix: string, given: CallSpec): Promise<unknown> {
    const spec = this.amend?.(given) ?? given;
    const result = this.newResult(spec.read);
    const name = prefix + spec.name;
    if (spec.kind !== "value")
      this.masker.add("args", spec.args, spec.sensitive ?? spec.step.sensitive);
    if (spec.target.startsWith("model:")) this.modelCalls++;
    if (this.runtime >= SINCE.abandonedCalls) observeCallers();
    if (this.runtime >= SINCE.signalOffers && spec.step.uses === "signal" && !spec.id) {
      this.streams.noteSignal(name, result.node);
      this.signals.wait(name, spec, result);
    } else {
      const earlier = currentOrigin()?.onCall(spec, result.promise);
      if (earlier) result.resolve(earlier);
      else this.add(name, spec, result);
    }
    return result.promise;
  }

  /** Makes the call that names the function's successor, and passes the unread signals to it. */
  callSuccessor(prefix: string, spec: CallSpec): Promise<unknown> {
    const { signals } = this;
    const { unread } = signals;
    signals.isSealed = true;
    return this.call(prefix, { ...spec, fields: { unread } }).catch((error) => {
      signals.isSealed = false;
      throw error;
    });
  }

  /** Makes a call if it is recorded, or if it is wanted and the history does not continue without it. */
  optional(prefix: string, spec: CallSpec, isWanted: boolean): Promise<unknown> | undefined {
    const isMade = this.calls.isRecorded(prefix + spec.name) || (isWanted && !this.expected.size);
    return isMade ? this.call(prefix, spec) : undefined;
  }

  /** Records a version marker, unless the history continues without it. */
  mark(prefix: string, spec: CallSpec): boolean {
    const name = prefix + spec.name;
    const isMarked = this.markers.get(name) ?? this.optional(prefix, spec, true) !== undefined;
    this.markers.set(name, isMarked);
    return isMarked;
  }

  /** Changes the calls that `make` makes synchronously. */
  amending<T>(amend: (spec: CallSpec) => CallSpec, make: () => T): T {
    this.amend = amend;
    try {
      return make();
    } finally {
      this.amend = undefined;
    }
  }

  /** Runs work outside the task. No entry or timer reaches the code until it has finished. */
  hold<T>(work: () => T | PromiseLike<T>): Promise<T> {
    const result = this.newResult(undefined);
    this.await(
      runOutsideTask(async () => work()),
      result,
    );
    return result.promise as Promise<T>;
  }

  /** Passes `nextEntry` to its call, if the code has made it. */
  deliver(entry: JournalEntry): void {
    const call = this.pending.get(entry.step);
    if (call) this.timers.moveTo(entry.step);
    this.entries.delete(this.position++);
    this.signalEntries.delete(entry.step);
    this.cancellations.delete(entry.step);
    this.calls.recorded.delete(entry.step);
    if (!call) return;
    this.deliveredBytes += sizeOf(entry.output);
    const { fields, step, sensitive = step.sensitive } = call.spec;
    if (fields?.kind !== "publish") this.masker.add("result", entry.output, sensitive);
    const { node } = call.receiver;
    const isFloating = this.runtime >= SINCE.abandonedCalls && node?.isFloating;
    const isDropped = entry.status === "cancelled" && !call.isCancelled;
    if (isDropped && this.isForgotten(call)) this.fail(notAwaited([call.id]));
    if (isDropped && this.ending && call.isWait) {
      // The return itself has cancelled this wait, which must not run its `catch` blocks.
      this.calls.remove(call);
      this.dropped.push(call.receiver);
      return;
    }
    this.floatingCall = isFloating ? { id: call.id, ends: node.ends } : undefined;
    this.streams.beforeResult(call);
    this.turn(() => this.calls.settle(call, entry), call.id);
  }

  /** Passes `nextEntry` to a native timer. Returns false if the code may still set that timer. */
  deliverToTimer(entry: JournalEntry, isFinal: boolean): boolean {
    return this.timers.deliver(entry, isFinal, () => this.entries.delete(this.position++));
  }

  /** Acts on the races that the code has decided or entered. Returns false if nothing changes. */
  followRaces(): boolean {
    if (this.state !== "running" || this.holds > 0) return false;
    const change = this.timedOut.next() ?? this.signals.next();
    if (change) this.turn(change);
    return change !== undefined;
  }

  fire(timer: () => void): void {
    this.timedOut.beforeTimer(this.calls.approvals);
    this.turn(timer);
  }

  /** Settles a call that the server will not receive. */
  refuse(call: Call, message: string): void {
    this.turn(() => this.calls.settle(call, { step: call.id, status: "failed", message }));
  }

  /** Cancels the code, at the end of the function's own journal. */
  beginCleanup(cleanup: Cleanup): void {
    const carried = this.calls.all.filter(({ spec }) => cleanup.allows(spec));
    for (const call of carried) this.calls.remove(call);
    cleanup.hasBegun = true;
    this.timers.release();
    const old = this.calls;
    this.calls = new Calls(this, new CallIds("main", `${this.step}.`), false);
    for (const [position, entry] of this.entries) this.calls.note(entry.step, entry, position);
    for (const [id, description] of this.ownOpen) this.calls.note(id, description);
    this.turn(() => {
      for (const call of carried) this.repeat(call, { ...call.spec, signal: undefined });
      this.rejectAll(cleanup.error, old);
      this.abort(cleanup.error);
    });
  }

  /** Checks where the results of new calls would go. Call it when the code is idle. */
  review(): void {
    const lost: string[] = [];
    for (const { name, spec, receiver, isDropped } of this.fresh.splice(0)) {
      receiver.node?.isNear(({ kind, activity }) => {
        const isForeign = kind === "manual" && activity !== undefined && activity !== this.activity;
        if (isForeign) refuseMixedContext(name, this, activity.execution);
        return isForeign;
      });
      if (!isDropped || !this.isForgotten({ spec, receiver })) continue;
      if (this.isDiscarded) receiver.reject(notAwaited([name]));
      else lost.push(name);
    }
    if (this.ending && "output" in this.ending && !this.isEndingReviewed && !this.cleanup) {
      this.isEndingReviewed = true;
      checkDoubtfulHandovers(this);
      lost.unshift(...this.reviewEnding());
    }
    if (lost.length > 0) this.fail(notAwaited(lost));
  }

  /** Whether the code has returned, and neither awaited a call nor cancelled it. */
  isForgotten({ spec, receiver }: Pick<Call, "spec" | "receiver">): boolean {
    const { node } = receiver;
    const isWork = spec.kind !== "value" && spec.step.uses !== "timer" && !spec.signal?.aborted;
    const hasReturned = this.ending && "output" in this.ending && !this.cleanup;
    if (!isWork || !hasReturned || this.runtime < SINCE.abandonedCalls || !node) return false;
    if (this.streams.overtaken.has(receiver) && node.isFloating) return true;
    // A pool of callbacks settles its promises by hand, so the graph does not show their readers.
    return node.readers.length === 0 || (node.isFloating && !this.activity.hasOpenPromises);
  }

  onNumbered(call: Call): boolean {
    const check = call.spec.needsApproval;
    if (check && !call.isRecorded) runOutsideTask(() => void this.decide(call, check));
    return !this.calls.undecided.has(call);
  }

  /** Notes that the code has made or cancelled a call, set a timer or ended. */
  onAction(): void {
    this.actions++;
    if (this.state === "running") this.runner?.onActivity?.();
    else if (!this.isInTurn && !this.timers.isFiring) this.runner?.onStirred?.(this.isDiscarded);
  }

  onResumed(): void {
    this.resumptions++;
    if (this.state === "running") this.runner?.onActivity?.();
  }

  onTimerHeld(): void {
    const { runner } = this;
    this.onResumed();
    if (!this.isSuspended) return;
    // The function may resume on another worker, and the timer may be a shared library's.
    const release = () => this.runner === runner && this.discard();
    runOutsideTask(() => setTimeout(release, RESUME_MS).unref());
  }

  warn(message: string): void {
    console.warn(`standfast: ${this.task}: ${this.masker.mask(message)}`);
    this.log(message);
  }

  private newResult(read: CallSpec["read"]): Result {
    return new Result(read, (value, result) => this.await(value, result));
  }

  private await(work: Promise<unknown>, result: Result): void {
    const { causes } = this.streams;
    this.holds++;
    const finish = (settle: () => void) => {
      this.holds--;
      this.streams.enter(causes);
      this.turn(settle);
    };
    runOutsideTask(() =>
      work.then(
        (value) => finish(() => result.resolve(value)),
        (error) => finish(() => result.reject(error)),
      ),
    );
  }

  private add(name: string, given: CallSpec, receiver: Receiver): Call | undefined {
    const { cleanup } = this;
    let spec = given;
    if (this.state === "unwound") {
      if (this.unwoundCalls++ < UNWOUND_CALLS_MAX) receiver.reject(abandonment());
      this.onAction();
      return undefined;
    }
    if (cleanup?.hasBegun && !this.isDiscarded) {
      if (!cleanup.allows(spec)) {
        cleanup.refuse(name);
        if (!cleanup.isAbandoned) receiver.reject(cleanup.error);
        this.onAction();
        return undefined;
      }
      // The signal of the task itself is aborted by now.
      if (spec.signal?.aborted) spec = { ...spec, signal: undefined };
    }
    const isDropped = this.isDiscarded || (this.ending && !this.calls.isRecorded(name, spec.id));
    if (this.fresh.push({ name, spec, receiver, ...(isDropped && { isDropped }) }) === 1) {
      if (this.state !== "running") runOutsideTask(() => setImmediate(() => this.review()));
    }
    let call: Call | undefined;
    if (isDropped) {
      this.dropped.push(receiver);
      if (this.isDiscarded) retain(this);
    } else {
      const made = this.calls.add(name, spec, receiver);
      made.onAbort = () => this.cancel(made);
      if (!made.isCancelled) spec.signal?.addEventListener("abort", made.onAbort);
      this.streams.noteCall(made);
      call = made;
    }
    this.onAction();
    return call;
  }

  /** Makes a call again, in the context of its caller. */
  private repeat(call: Call, spec: CallSpec, receiver = call.receiver): void {
    const add = () => this.add(call.name, spec, receiver);
    if (call.context) call.context.runInAsyncScope(add);
    else add();
  }

  /** Holds a call back until its check returns. A check that throws fails the function. */
  private async decide(call: Call, check: () => boolean | PromiseLike<boolean>): Promise<void> {
    const { undecided, unsent } = this.calls;
    undecided.add(call);
    try {
      if (!(await check())) delete call.spec.step.approval;
    } catch (error) {
      if (undecided.has(call)) this.end({ error });
    }
    if (!undecided.delete(call) || this.ending) return;
    unsent.add(call);
    this.onAction();
  }

  private cancel(call: Call): void {
    if (!this.isDiscarded) this.calls.cancel(call);
    this.onAction();
  }

  private rejectAll(error: unknown, calls = this.calls): void {
    for (const call of calls.all) {
      calls.remove(call);
      call.receiver.reject(error);
    }
    for (const receiver of this.dropped.splice(0)) receiver.reject(error);
    this.signals.rejectAll(error);
    this.streams.rejectAll(error);
  }

  /** Warns about what the code has left behind. Returns the calls that returning would drop. */
  private reviewEnding(): string[] {
    const warn = (message: string) =>
      console.warn(`standfast: ${this.task}: ${this.definition.name} returned ${message}`);
    const { unread, isSealed } = this.signals;
    if (unread.length > 0 && !isSealed) {
      warn(`without receiving the signal of ${unread.join(", ")}. No wait was left to take it.`);
    }
    const open = this.calls.all.filter((call) => !call.isCancelled);
    const lost = open.filter((call) => waitsForOthers(call.spec) && this.isForgotten(call));
    const [first, ...others] = open.filter(
      ({ spec, receiver }) => spec.kind !== "value" && receiver.node?.readers.length === 0,
    );
    if (first && lost.length === 0) {
      const calls = others.length > 0 ? `${first.id} and ${others.length} more` : first.id;
      warn(`without awaiting ${calls}. Its errors are ignored. Add \`await\`.`);
    }
    return lost.map(({ id, name }) => id || name);
  }

  private inTask(run: () => unknown): void {
    runInScope(this, () => runInTask({ execution: this, prefix: "" }, run));
  }
}

/** V8 keeps a getter until a full garbage collection, so it must not capture the execution. */
class TaskSignal {
  private controller: AbortController | undefined;

  context(id: string): TaskContext {
    const controller = () => this.abortController();
    return {
      id,
      get signal() {
        return controller().signal;
      },
    };
  }

  /** Created on demand: it is expensive, and most functions never use it. */
  abortController(): AbortController {
    this.controller ??= new AbortController();
    return this.controller;
  }
}

/** Whether returning cancels the call, however soon it would be ready. */
function waitsForOthers({ step }: CallSpec): boolean {
  return Boolean(step.approval) || step.uses === "input" || step.join === "all";
}

function notAwaited(calls: string[]): Permanent {
  return new Permanent(
    `the task returned without awaiting ${calls.join(", ")}, which would be dropped; add \`await\`, ` +
      "and replace forEach(async …) with Promise.all(items.map(…))",
  );
}

function abandonment(): AttemptEnded {
  return new AttemptEnded(
    "this run of the task's code was discarded; the task itself is unaffected",
  );
}

function unhandled(cause: unknown): Error {
  const { type, message } = describe(cause);
  return new (cause instanceof Permanent ? Permanent : Error)(
    `unhandled rejection: ${type}: ${message}. A promise was rejected before the task awaited it; ` +
      "await concurrent promises together, with Promise.all() or Promise.allSettled()",
    { cause },
  );
}
