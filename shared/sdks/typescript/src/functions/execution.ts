// A function's running code and its position in the journal. It outlives attempts while cached.
//
// The code runs in *turns*. Each starts with one event, such as an entry or a timer, and ends when
// its microtasks have run. Replay repeats the same events in the same order.

import type { RunningTurn } from "../conversations/running-turn.js";
import { AttemptEnded, CallCancelled, Permanent } from "../errors.js";
import { setImmediate, setTimeout } from "../real-timers.js";
import type { TaskOrigin } from "../tenancy.js";
import { describe } from "../worker/diagnostics.js";
import { Masker } from "../worker/masker.js";
import { runInScope, type Scope } from "../worker/process-guard.js";
import type { Call, CallSpec } from "./call.js";
import { Calls } from "./calls.js";
import { Cleanup } from "./cleanup.js";
import { TaskClock } from "./clock.js";
import { activeTask, executions, misuse, runInTask, runOutsideTask } from "./context.js";
import type { TaskContext, TaskDefinition } from "./definitions.js";
import { Generator } from "./generator.js";
import { replaceGlobals, replaceGlobalsSoon } from "./globals/install.js";
import { CallIds } from "./identity.js";
import { watchModelRequests } from "./model-requests.js";
import { NativeRaces } from "./native-races.js";
import { unrecorded } from "./own-data/ownership.js";
import { Tracker } from "./own-data/tracker.js";
import { sizeOf } from "./patches.js";
import {
  type Beginning,
  type Description,
  type JournalEntry,
  RUNTIME,
  type SyncResponse,
} from "./protocol.js";
import { Result } from "./result.js";
import { Signals } from "./signals.js";
import { Timers } from "./timers.js";
import { runTurn, turnOwner } from "./turns.js";
import { UnfinishedBranches } from "./unfinished.js";
import { retain, sharing } from "./unwinding.js";
import { SINCE } from "./versions.js";

/** Code that has this many calls rejected at once is retrying them for ever, and is left waiting. */
const REJECTIONS_MAX = 10_000;
/** How long after a timer is due its function may resume here, before the timer is released. */
const RESUME_MS = 5000;

// On import, because a library may keep the function that it finds when it is loaded.
replaceGlobals();

export type Ending = { output: unknown } | { error: unknown };

/** The attempt that runs the code, or its suspension. */
export interface Runner {
  /** There is something new to act on. */
  onActivity?(): void;
  /** The code has done something after its suspension. */
  onStirred?(isDiscarded: boolean): void;
  log?(line: string): void;
  clock(): number;
}

interface Event {
  /** Absent while the work of a `hold` is unfinished. */
  run: (() => void) | undefined;
  /** False if its place among the events depends on I/O. */
  readonly isOrdered: boolean;
}

export class Execution implements Scope {
  readonly masker = new Masker();
  readonly races = new NativeRaces(this);
  readonly data = new Tracker(this);
  readonly signals = new Signals(this);
  calls: Calls;
  timers: Timers;
  /** The time and random values of the code. The journals of earlier versions have neither. */
  clock: TaskClock | undefined;
  generator: Generator | undefined;
  /** Set until the server has stored the origin of those two. */
  unstoredBeginning: Beginning | undefined;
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
  /** Whether the function itself has needed an approval. */
  isApproved = false;
  /** Whether the function itself has sensitive values. */
  isSensitive = false;
  ending: Ending | undefined;
  /** Set if this code cannot replay a recorded call exactly, or only not while it `isDelayed`. */
  mismatch: { id: string; reason: Error | undefined; isDelayed: boolean } | undefined;
  /** The number of turns so far, and the call whose entry has started the current one, if any. */
  turns = 0;
  cause: string | undefined;
  /** The number of calls, cancellations and timers of the code. */
  actions = 0;
  /** The number of its calls that ask a model, through any adapter. */
  modelCalls = 0;
  /** Why the code must be replayed before it continues. */
  readonly replayReasons = new Set<string>();
  /** Each throws if the code has returned without finishing something. */
  readonly returnChecks: (() => void)[] = [];

  private readonly unfinished = new UnfinishedBranches(this);
  /** They precede the next entry or timer. */
  private readonly events: Event[] = [];
  /** The undelivered entries by position. */
  private readonly entries = new Map<number, JournalEntry>();
  /** The calls whose undelivered entries say that the code has cancelled them. */
  private readonly cancellations = new Set<string>();
  private readonly markers = new Map<string, boolean>();
  private readonly discardListeners: (() => void)[] = [];
  /** The results of the calls that will never be sent. */
  private readonly dropped: Result[] = [];
  /** In a cleanup step, its own open calls. */
  private readonly ownOpen: [string, Description][] = [];
  private readonly taskSignal = new TaskSignal();
  private beginning: Beginning | undefined;
  private runner: Runner | undefined;
  private amend: ((spec: CallSpec) => CallSpec) | undefined;
  private deliveredBytes = 0;
  /** The length of the journal when the attempt began, and at the last suspension. */
  private backlog = 0;
  private suspendedAt = 0;
  private isRepeating = false;
  private isTurnOrdered = true;
  /** The number of calls that were rejected at once since the last turn began. */
  private rejections = 0;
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
    unrecorded(this);
    replaceGlobalsSoon();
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
    return this.position < end || (this.position === end && this.expected.size > 0);
  }

  /** Whether the journal shows that an earlier attempt got beyond this point. */
  get wasPassed(): boolean {
    if (this.expected.size > 0 || (!this.cleanup && this.position < this.suspendedAt)) return true;
    return [...this.cancellations].some((id) => this.pending.get(id)?.isCancelled === false);
  }

  get isBeforeCleanup(): boolean {
    return this.cleanup?.hasBegun === false;
  }

  /** Whether a timer that is due may fire now. */
  get isLive(): boolean {
    const isBehind = this.position < this.backlog || this.isBeforeCleanup;
    return !isBehind && !this.ending && this.signals.blockers.length === 0;
  }

  /** Whether unread signals go back to their mailboxes, rather than to a successor. */
  get returnsSignals(): boolean {
    return this.runtime >= SINCE.signalOffers && !this.signals.isSealed;
  }

  get isInTurn(): boolean {
    return turnOwner() === this;
  }

  /** Whether every replay runs the code that is running now at the same point. */
  get isOrdered(): boolean {
    return this.isInTurn && this.isTurnOrdered;
  }

  get isSuspended(): boolean {
    return this.state === "suspended";
  }

  get isDiscarded(): boolean {
    return this.state === "discarded" || this.state === "unwound";
  }

  /** Whether unfinished work of `hold` keeps all other events back. */
  get isHeld(): boolean {
    return this.events.length > 0;
  }

  get hasPendingCalls(): boolean {
    return this.calls.size > 0;
  }

  /** Whether the code has not ended and awaits none of its calls. */
  get isComputing(): boolean {
    return !this.ending && this.pending.values().every(({ result }) => !result.link.isWanted);
  }

  /** Whether the code waits for something other than its calls and timers. */
  get awaitsCallback(): boolean {
    const isIdle = this.state === "running" && !this.isInTurn && !this.isHeld;
    return isIdle && this.isComputing && !this.timers.hasPending;
  }

  /** The time by which native timers are measured. */
  workerTime(): number {
    return runOutsideTask(() => this.runner?.clock() ?? 0);
  }

  log(line: string): void {
    if (this.state === "running") this.runner?.log?.(line);
  }

  /** Takes the terms of the journal from the first response, before its entries. */
  configure({ runtime = 1, cleanup, delivered = 0, started_at_ms, seed }: SyncResponse): void {
    if (this.state !== "new" || this.received > 0) return;
    this.runtime = runtime;
    this.suspendedAt = delivered;
    if (seed && typeof started_at_ms === "number") this.beginning = { started_at_ms, seed };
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
    this.signals.receive(entry);
    if (Timers.owns(entry.step)) this.timers.receive(entry.step, entry);
    else {
      this.calls.note(entry.step, entry, position);
      if (entry.status === "cancelled") this.cancellations.add(entry.step);
    }
  }

  /** Notes that the server has an open call. */
  noteOpen(id: string, description: Description): void {
    if (Timers.owns(id)) this.timers.receive(id, description);
    else if (this.isBeforeCleanup && id.startsWith(`${this.step}.`)) {
      this.ownOpen.push([id, description]);
    } else if (!this.cleanup?.hasBegun || id.startsWith(`${this.step}.`)) {
      this.calls.note(id, description);
    }
  }

  /** Starts or resumes the code, once the journal has been read. */
  attach(runner: Runner, input: unknown, begin: () => Beginning): void {
    const isNew = this.state === "new";
    this.runner = runner;
    this.backlog = this.received;
    this.state = "running";
    if (!isNew) return;
    this.deliveredBytes = sizeOf(input);
    if (this.runtime >= SINCE.clock) {
      const beginning = this.beginning ?? begin();
      const { started_at_ms, seed } = beginning;
      if (!this.beginning) this.unstoredBeginning = beginning;
      this.clock = new TaskClock(started_at_ms, (message) => this.refuse(misuse(message)));
      this.generator = new Generator(seed);
    }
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
    this.enqueue(() => this.inTask(main));
  }

  suspend(suspension: Runner): void {
    if (this.state !== "running") return;
    this.state = "suspended";
    this.runner = suspension;
  }

  /** Adds an event, which gets a turn of its own before any further entry or timer. */
  enqueue(run: () => void, isOrdered = true): void {
    this.events.push({ run, isOrdered });
  }

  enqueueFirst(run: () => void): void {
    this.events.unshift({ run, isOrdered: true });
  }

  /** Runs the next event. Returns `undefined` if none is ready. */
  takeTurn(): Promise<void> | undefined {
    const { run, isOrdered = true } = this.events[0] ?? {};
    if (!run) return undefined;
    const begin = () => {
      this.events.shift();
      if (this.isDiscarded) return;
      const isRepeated =
        this.position <= this.suspendedAt && this.suspendedAt > (this.cleanup?.terms.at ?? 0);
      const isOvertaken = this.position <= this.backlog && this.expected.size > 0;
      this.isRepeating = isRepeated || isOvertaken || this.isBeforeCleanup;
      this.isTurnOrdered = isOrdered;
      this.turns++;
      this.cause = undefined;
      this.rejections = 0;
      try {
        this.data.beforeTurn();
        run();
      } catch (error) {
        this.onStrayError(error);
      }
    };
    return runTurn(this, begin, () => this.data.afterTurn());
  }

  /** Acts on what the code has done in its last turn. Returns false if no event follows from it. */
  review(): boolean {
    const hasReturned = this.ending && "output" in this.ending && !this.cleanup;
    const event =
      this.races.review() ?? (hasReturned ? this.unfinished.review() : this.signals.next());
    if (event) this.enqueue(event);
    return event !== undefined;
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

  /** Like `fail`, for an error that is also thrown. The code cannot continue by catching it. */
  refuse(error: Error): Error {
    this.fail(error);
    return error;
  }

  /** Leaves the function to the builds that can replay a recorded call. */
  reportMismatch(id: string, reason?: Error, isDelayed = false): void {
    this.mismatch ??= { id, reason, isDelayed };
    this.onProgress();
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
    this.timers.abandon(this.ending !== undefined);
    if (!this.isSuspended) this.runner = undefined;
    this.state = "discarded";
    executions.delete(this);
    const waitsForTimer = !this.ending && this.timers.hasPending;
    if (this.hasPendingCalls || waitsForTimer || this.dropped.length > 0) retain(this);
    for (const listener of this.discardListeners.splice(0)) runOutsideTask(listener);
  }

  /** Rejects the calls of discarded code, so that it releases what other functions wait for. */
  unwind(): void {
    this.state = "unwound";
    setImmediate(this.rejectAll(abandonment()));
  }

  call(prefix: string, given: CallSpec): Promise<unknown> {
    const spec = inBranch(this.amend?.(given) ?? given, activeTask()?.withdrawal);
    const result = this.newResult(spec.read);
    const name = prefix + spec.name;
    if (spec.kind !== "value")
      this.masker.add("args", spec.args, spec.sensitive ?? spec.step.sensitive);
    if (spec.target.startsWith("model:")) this.modelCalls++;
    if (this.runtime >= SINCE.signalOffers && spec.step.uses === "signal" && !spec.id) {
      this.signals.wait(name, spec, result);
    } else this.add(name, spec, result);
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
    const result = this.newResult();
    this.await(
      runOutsideTask(async () => work()),
      result,
    );
    return result.promise as Promise<T>;
  }

  newResult(read?: CallSpec["read"]): Result {
    return new Result(read, (value, result) => this.await(value, result));
  }

  /** Passes `nextEntry` to its call or timer, if the code has one. */
  deliver(entry: JournalEntry): void {
    const call = this.pending.get(entry.step);
    this.entries.delete(this.position++);
    this.signals.onDelivered(entry);
    this.cancellations.delete(entry.step);
    this.calls.recorded.delete(entry.step);
    if (Timers.owns(entry.step)) this.timers.deliver(entry);
    if (!call) return;
    this.deliveredBytes += sizeOf(entry.output);
    const { fields, step, kind, sensitive = step.sensitive } = call.spec;
    if (fields?.kind !== "publish") this.masker.add("result", entry.output, sensitive);
    const isReceived = kind === "value" || call.isUnwinding || step.uses === "signal";
    if (this.ending && (!isReceived || (entry.status === "cancelled" && !call.isCancelled))) {
      // Returning has ended this branch, and must not run its `catch` blocks.
      call.settle = () => this.dropped.push(call.result);
    }
    this.enqueue(() => {
      this.moveTo(entry);
      const hasFired = step.uses === "timer" && entry.status !== "cancelled";
      if (hasFired) this.calls.losers.noteTimer(this.turns);
      this.calls.settle(call, entry);
    });
  }

  /** Notes the entry that starts this turn. */
  moveTo({ step, at_ms }: JournalEntry): void {
    this.cause = step;
    this.timers.moveTo(step);
    this.clock?.advanceTo(at_ms ?? 0);
    this.generator?.moveTo(step, at_ms);
  }

  /** Settles a call that the server will not receive. */
  settleAsFailed(call: Call, message: string): void {
    this.enqueue(() => this.calls.settle(call, { step: call.id, status: "failed", message }));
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
    this.enqueue(() => {
      for (const call of carried) this.repeat(call, { ...call.spec, signal: undefined });
      cleanup.expireTimers = this.rejectAll(cleanup.error, old);
      this.abort(cleanup.error);
    });
  }

  /** Makes a call. Returns `undefined` if the code can make no more. `settle` takes its entry. */
  add(name: string, given: CallSpec, result: Result, settle?: Call["settle"]): Call | undefined {
    const { cleanup } = this;
    // The signal of the task itself is aborted in a cleanup.
    const isCleaning = cleanup?.hasBegun && !this.isDiscarded;
    const spec = isCleaning && given.signal?.aborted ? { ...given, signal: undefined } : given;
    const rejection = this.state === "unwound" ? abandonment() : this.unfinished.cancellation;
    let call: Call | undefined;
    if (rejection || spec.signal?.aborted) this.rejections++;
    if (this.rejections > REJECTIONS_MAX) this.dropped.push(result);
    else if (rejection) result.reject(rejection);
    else if (isCleaning && !cleanup.allows(spec)) {
      cleanup.refuse(name);
      if (!cleanup.isAbandoned) result.reject(cleanup.error);
    } else if (this.isDiscarded || (this.ending && !this.mayFollowEnding(name, spec))) {
      this.drop(name, spec, result);
    } else call = this.calls.add(name, spec, result, settle);
    this.onAction();
    return call;
  }

  /** Makes a call again, in the context of its caller. */
  repeat(call: Call, spec = call.spec): void {
    const add = () => this.add(call.name, spec, call.result);
    if (call.context) call.context.runInAsyncScope(add);
    else add();
  }

  cancel(call: Call): void {
    if (!this.isDiscarded) this.calls.cancel(call);
    this.onAction();
  }

  onNumbered(call: Call): boolean {
    const check = call.spec.needsApproval;
    if (check && !call.isRecorded) runOutsideTask(() => void this.decide(call, check));
    return !this.calls.undecided.has(call);
  }

  /** Notes that the code has made or cancelled a call, set a timer or ended. */
  onAction(): void {
    const owner = turnOwner();
    this.actions++;
    if (owner === this || this.state === "unwound") return;
    if (owner) sharing.add(owner.definition).add(this.definition);
    if (this.state === "running") this.runner?.onActivity?.();
    else if (!this.timers.hasFiredUnrecorded) this.runner?.onStirred?.(this.isDiscarded);
  }

  onProgress(): void {
    if (this.state === "running" && !this.isInTurn) this.runner?.onActivity?.();
  }

  onTimerDue(): void {
    const { runner } = this;
    this.onProgress();
    if (!this.isSuspended) return;
    // The function may resume on another worker, and the timer may be a shared library's.
    const release = () => this.runner === runner && this.discard();
    runOutsideTask(() => setTimeout(release, RESUME_MS).unref());
  }

  /** Events keep the order in which their work began, because that of its end may vary. */
  private await(work: Promise<unknown>, result: Result): void {
    const event: Event = { run: undefined, isOrdered: this.isOrdered };
    const finish = (run: () => void) => {
      event.run = run;
      if (this.isDiscarded) run();
      else if (this.state === "running") this.runner?.onActivity?.();
    };
    this.events.push(event);
    if (!this.isInTurn) this.onAction();
    runOutsideTask(() =>
      work.then(
        (value) => finish(() => result.resolve(value)),
        (error) => finish(() => result.reject(error)),
      ),
    );
  }

  /** The losers of `race` may still unwind, and I/O may have delayed a recorded call. */
  private mayFollowEnding(name: string, spec: CallSpec): boolean {
    return Boolean(spec.withdrawal?.aborted) || this.calls.isRecorded(name, spec.id);
  }

  private drop(name: string, spec: CallSpec, result: Result): void {
    const hasReturned = this.ending && "output" in this.ending && !this.cleanup;
    const isWork = spec.kind !== "value" && spec.step.uses !== "signal" && !spec.signal?.aborted;
    this.dropped.push(result);
    if (this.isDiscarded) retain(this);
    else if (hasReturned && isWork && this.runtime >= SINCE.plainRaces) {
      this.unfinished.refuse([name]);
    }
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

  /** Returns a function that fires the timers which cannot be rejected. */
  private rejectAll(error: unknown, calls = this.calls): () => number {
    for (const call of calls.all) {
      calls.remove(call);
      call.result.reject(error);
    }
    for (const result of this.dropped.splice(0)) result.reject(error);
    this.signals.rejectAll(error);
    return this.timers.rejectAll(error);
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

/** Lets the loss of a `race` cancel a call, unless its branch needs that call to unwind. */
function inBranch(spec: CallSpec, withdrawal: AbortSignal | undefined): CallSpec {
  if (!withdrawal) return spec;
  if (spec.isCleanup || spec.kind === "value") return { ...spec, withdrawal };
  const signal = spec.signal ? AbortSignal.any([spec.signal, withdrawal]) : withdrawal;
  return { ...spec, withdrawal, signal };
}

function abandonment(): AttemptEnded {
  return new AttemptEnded(
    "this run of the task's code was discarded; the task itself is unaffected. If this error " +
      "reaches another task through a shared queue, pass that AsyncLocalStorage.bind(callback)",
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
