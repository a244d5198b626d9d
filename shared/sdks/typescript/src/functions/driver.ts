// One attempt of a function: replays its journal, sends its calls and decides when to suspend.

import { randomBytes } from "node:crypto";
import { performance } from "node:perf_hooks";
import { decodeSnapshot } from "../codec.js";
import type { Handler } from "../handler.js";
import { clearTimeout, nextIteration, setTimeout } from "../real-timers.js";
import type { TaskOrigin } from "../tenancy.js";
import type { Schemas } from "../types.js";
import { describe } from "../worker/diagnostics.js";
import type { Cancellation } from "../worker/handler-call.js";
import { runOutsideScope } from "../worker/process-guard.js";
import type { Call } from "./call.js";
import type { Cleanup } from "./cleanup.js";
import { runOutsideTask } from "./context.js";
import type { TaskDefinition } from "./definitions.js";
import { type Ending, Execution, type Runner } from "./execution.js";
import {
  BATCH_MAX,
  type Beginning,
  CLOSE_MAX,
  type Completion,
  type Description,
  type JournalEntry,
  OPEN_MAX,
  RUNTIME,
  type SyncRequest,
  type SyncResponse,
} from "./protocol.js";
import { lags, Suspension } from "./suspension.js";
import { Timers } from "./timers.js";
import { possibleHolders, releaseIdle, relieve, sharing, unwind } from "./unwinding.js";

/** The calls that a function can always run at once. Further ones need its worker's spare slots. */
const OWN_SLOTS = 16;
/** For each call that waits, how long a function pauses before it tries to start them all again. */
const SWEEP_MS = 4;
/** A request takes no further calls once their arguments reach this size. */
const BATCH_BYTES_MAX = 1 << 20;
/** The polling interval of a function that cannot suspend. It doubles while nothing settles. */
const POLL_MS_MIN = 25;
const POLL_MS_MAX = 500;
/**
 * Nothing shows whether code that is idle waits for I/O or will never continue. This is how long a
 * replay waits for a recorded call, and when a function starts to free shared permits.
 */
const STALL_MS = 1000;
/** How long code may keep its slot with short timers, or take to unwind in a cleanup. */
const BUSY_MS_MAX = 10_000;
/** Replaces both for code that is known to wait for I/O or a shared limiter. */
const UNORDERED_MS_MAX = 120_000;
const SEED_BYTES = 16;

/** The server and worker as a function sees them. `replay` provides them from a journal. */
export interface FunctionHost {
  readonly claim: Pick<
    Schemas["Claim"],
    "task" | "step" | "attempt" | "input" | "approved" | "sensitive"
  > &
    TaskOrigin;
  readonly signal: Pick<Cancellation, "aborted" | "reason" | "addEventListener">;
  readonly isDraining: boolean;
  /** How many more calls the worker can run for functions whose own slots are full. */
  readonly spareSlots: number;
  handler(name: string): Handler | undefined;
  sync(request: SyncRequest): Promise<SyncResponse>;
  /** Runs a claim of the last sync. Resolves when its attempt has ended, and never rejects. */
  runCall(
    claim: Schemas["Claim"],
    handler: Handler | undefined,
    isSpare: boolean,
  ): Promise<Completion | undefined>;
  /** The time in milliseconds, by which native timers are measured. */
  readonly clock?: () => number;
  /** Replaces the real time and the random seed of a function that has none yet. */
  readonly begin?: (() => Beginning) | undefined;
  /** Appends a line to the attempt's log. */
  log?(line: string): void;
  /** Makes the function ready again after its suspension. It outlives the host. */
  readonly wake?: () => void;
}

type Request = Omit<SyncRequest, "from" | "recorded" | "runtime" | "cleanup">;
/** The action that the driver has started. `undefined` is also an action that has finished. */
type Action = Promise<unknown> | undefined;

export type Exit = Ending | "suspended" | "ended" | "handed_over";

/** The replays that wait for a promise while they have open calls, oldest first. */
const stalledReplays = new Set<Driver>();

export class Driver implements Runner {
  execution: Execution;
  /** The IDs of the calls that run in this process. */
  readonly running = new Set<string>();

  /** The running calls that use spare slots. */
  private spares = 0;
  private sweptAt = 0;
  /** Results of local calls by journal position. */
  private readonly completions = new Map<number, JournalEntry>();
  /**
   * The `inline` calls that were not listed in `start` since they last may have become ready. Those
   * that have settled since are dropped by `toOffer`.
   */
  private readonly unoffered = new Set<Call>();
  private open = new Set<string>();
  private described: Record<string, Description> = {};
  private exit: Exit | undefined;
  /** Whether the journal may have unread entries. */
  private isBehind = false;
  private isRoot: boolean | undefined;
  private openAtClose = Infinity;
  private refusedSuspensions = 0;
  private pollMs = POLL_MS_MIN;
  /** The furthest position that the code has reached, and when. */
  private progress = { position: 0, at: performance.now() };
  private relievedAt = 0;
  /** While a replay lacks its next call, the code that may hold a permit for that call. */
  private holders: Set<Execution> | undefined;
  /** Whether the code has run outside a turn, and may have microtasks left. */
  private isActive = false;
  private wake: (() => void) | undefined;

  constructor(
    private readonly host: FunctionHost,
    private readonly definition: TaskDefinition,
    cached?: Execution,
    private readonly onStart?: (execution: Execution) => void,
  ) {
    this.execution = cached ?? this.newExecution();
  }

  async run(): Promise<Exit> {
    const { claim, signal } = this.host;
    signal.addEventListener("abort", () => {
      if (!this.exit) this.execution.abort(signal.reason);
      this.wake?.();
    });
    try {
      await this.start(claim.attempt > 1);
      while (!this.exit) await this.advance();
    } catch (error) {
      this.exit = { error };
    }
    stalledReplays.delete(this);
    if (this.exit !== "suspended") this.execution.discard();
    // Local calls have no slots of their own.
    while (this.running.size > 0 && !signal.aborted) await this.idle();
    return this.exit;
  }

  onActivity(): void {
    this.isActive = true;
    this.wake?.();
  }

  log(line: string): void {
    this.host.log?.(line);
  }

  clock(): number {
    return this.host.clock?.() ?? performance.now();
  }

  private get waitedMs(): number {
    return performance.now() - this.progress.at;
  }

  /** Whether the code is known to wait for I/O or for other functions. */
  private get isUnordered(): boolean {
    return sharing.has(this.definition) || !this.execution.calls.isOrdered;
  }

  private newExecution(replayedFor?: Set<string>): Execution {
    const { task, step, tenant, user } = this.host.claim;
    return new Execution(this.definition, task, step, { tenant, user }, replayedFor);
  }

  private async start(hasJournal: boolean): Promise<void> {
    const { run } = this.execution;
    if (hasJournal) await this.sync({ describe: true });
    while (this.isBehind && !this.exit) await this.sync({ describe: true });
    if (this.exit) return;
    const { execution } = this;
    const isRewound = run !== undefined && run !== execution.run;
    if (isRewound || execution.isDiscarded) return this.restart();
    for (const id of new Set([...this.open, ...Object.keys(this.described)])) {
      execution.noteOpen(id, this.described[id] ?? {});
    }
    this.offerAll();
    const { input, sensitive, approved = false } = this.host.claim;
    execution.isApproved = approved;
    execution.isSensitive = Boolean(sensitive?.length);
    execution.masker.addInput(input, sensitive, this.definition.options.sensitive);
    this.onStart?.(execution);
    execution.attach(this, input, this.host.begin ?? begin);
  }

  private restart(): Promise<void> {
    this.execution.discard();
    const { replayedFor, replayReasons } = this.execution;
    this.execution = this.newExecution(replayReasons.union(replayedFor));
    return this.start(true);
  }

  /** Takes the most urgent action. */
  private advance(): Action {
    const { execution, host } = this;
    if (this.isActive) return this.letCodeRun();
    const { ending, mismatch, calls, cleanup, timers } = execution;
    if (mismatch?.isDelayed && this.mayReplayUndisturbed()) return this.replayLater();
    if (mismatch) return this.reportMissing(mismatch.id, mismatch.reason);
    const hasFailed = ending && "error" in ending;
    const turn = hasFailed ? undefined : execution.takeTurn();
    if (turn) return turn;
    const { inserted } = calls.changes;
    if (inserted) return this.reportMismatch(inserted.id, inserted);
    const urgent = (calls.changes.isUrgent || ending) && calls.changes.nextReport();
    if (urgent) return this.sync(urgent);
    const unmade = hasFailed && this.callOfOtherBuild();
    if (unmade) return this.reportMissing(unmade, ending.error);
    if (ending && (hasFailed || cleanup)) return this.flush(ending) ?? this.leave(ending);
    if (!execution.isHeld && (execution.review() || execution.ending !== ending)) return undefined;
    if (host.signal.aborted) return this.stop();
    if (execution.isHeld) return this.idle();
    if (execution.replayReasons.size > 0)
      return this.running.size > 0 ? this.idle() : this.restart();
    const unblocking = this.unblockSignal();
    if (unblocking) return unblocking;
    this.takeCompletions();
    const hasFired = !ending && (timers.replay() || (execution.isLive && timers.fireDue()));
    if (hasFired || execution.mismatch) return undefined;
    if (cleanup?.hasBegun && calls.size === 0 && this.concludeCleanup(cleanup)) return undefined;
    if (execution.nextEntry) return this.deliver(execution.nextEntry);
    if (cleanup && !cleanup.hasBegun) {
      // Code that is in the middle of I/O may be about to enter its `try` block.
      if (execution.awaitsCallback && this.waitedMs < STALL_MS) return this.idle(STALL_MS / 4);
      return void execution.beginCleanup(cleanup);
    }
    if (this.isBehind || this.completions.size > 0) return this.sync({});
    stalledReplays.delete(this);
    // A replay creates the task's own objects again, and leaves those of the process as they are.
    if (execution.data.hasUnstored && this.running.size === 0 && !ending) return this.restart();
    if (!ending) execution.data.dropUnstored();
    if (execution.ending !== ending) return undefined;
    const report = calls.changes.nextReport();
    if (report) return this.sync(report);
    const cancelling = this.cancel();
    if (cancelling) return cancelling;
    if (host.isDraining && calls.unsent.size + calls.inline.size > 0) {
      if (this.running.size > 0) return this.idle();
      return this.persistTimers() ?? this.leave("handed_over");
    }
    const sending = this.reportDiscarded() ?? this.send();
    return sending ?? (ending ? (this.reportUnread() ?? this.finish(ending)) : this.wait());
  }

  /** Tries once in case a cache was cold, and for longer if other tasks hold a limiter's permits. */
  private mayReplayUndisturbed(): boolean {
    if (this.running.size > 0 || this.host.signal.aborted) return false;
    const isShared = sharing.has(this.definition) && this.waitedMs < UNORDERED_MS_MAX;
    return isShared || this.execution.replayOnce("delayed calls");
  }

  /** The random delay lets the replays that compete for permits take turns. */
  private async replayLater(): Promise<void> {
    const { execution } = this;
    execution.discard();
    unwind(execution);
    relieve(execution, false);
    await this.idle(Math.random() * Math.max(STALL_MS / 4, this.waitedMs / 4));
    return this.restart();
  }

  /** Returns a call that the code has not made, although another build has. */
  private callOfOtherBuild(): string | undefined {
    const { calls, cleanup, expected } = this.execution;
    if (cleanup || this.host.signal.aborted) return undefined;
    return [...expected].find((id) => calls.changes.isOfOtherBuild(id));
  }

  private leave(exit: Exit): undefined {
    this.exit = exit;
  }

  private async letCodeRun(): Promise<void> {
    await nextIteration();
    this.isActive = false;
  }

  /** Like a handler, code that works outside a step keeps its slot and may still succeed. */
  private stop(): Action {
    const { isComputing, ending, calls, expected, timers } = this.execution;
    const isWorking = !timers.hasDurable && !this.execution.isCatchingUp;
    if (isComputing && isWorking) return timers.fireDue() ? undefined : this.idle();
    const isComplete = ending && calls.size + expected.size === 0;
    return this.leave(isComplete ? ending : { error: this.host.signal.reason });
  }

  /** Ends a cleanup step whose code has no open call. Returns false if the code may continue. */
  private concludeCleanup(cleanup: Cleanup): boolean {
    const { execution, waitedMs } = this;
    const { expireTimers } = cleanup;
    if (expireTimers) {
      cleanup.expireTimers = undefined;
      execution.enqueue(() => cleanup.excuse(expireTimers));
      execution.enqueue(() => cleanup.endExcuses());
      return true;
    }
    // One branch can end the code while another waits in its `finally` block.
    const isDone = cleanup.isFinished && (cleanup.isAbandoned || !execution.timers.isAwaited);
    if (!isDone && waitedMs < (this.isUnordered ? UNORDERED_MS_MAX : BUSY_MS_MAX)) return false;
    const { lastAction } = cleanup;
    cleanup.lastAction = undefined;
    if (lastAction)
      execution.enqueue(() => void lastAction().catch((error) => execution.fail(error)));
    else execution.ending = cleanup.outcome();
    return true;
  }

  /** A timeout that fails the function must still withdraw the approval that it waited for. */
  private flush(ending: Ending): Action {
    const isFailing = "error" in ending && !this.execution.cleanup;
    if (!isFailing || this.host.signal.aborted) return undefined;
    this.execution.races.review();
    return this.cancel(true) ?? this.reportUnread();
  }

  /** Asks for the older signals that other waits may have. No other event may come in between. */
  private unblockSignal(): Action {
    const { signals, calls, isBeforeCleanup, isCurrent, timers, ending } = this.execution;
    const { blockers } = signals;
    if (blockers.length === 0 || isBeforeCleanup || ending) return undefined;
    if (!isCurrent) return this.sync({});
    const room = Math.min(BATCH_MAX, OPEN_MAX - this.open.size);
    const waits = take(blockers, room, (call) => calls.unsent.has(call));
    if (waits.length === 0) return undefined;
    timers.record();
    if (timers.outbox.length > 0) return this.recordTimers();
    for (const call of waits) calls.unsent.delete(call);
    return this.sync({ calls: waits.map((call) => call.message()) });
  }

  private takeCompletions(): void {
    for (const [position, entry] of this.completions) {
      if (position > this.execution.received) continue;
      if (position === this.execution.received) this.execution.receive(entry);
      this.open.delete(entry.step);
      this.completions.delete(position);
    }
  }

  private deliver(entry: JournalEntry): Action {
    const { execution } = this;
    const call = execution.pending.get(entry.step);
    if (entry.fingerprint && entry.fingerprint !== call?.fingerprint && !Timers.owns(entry.step)) {
      if (!call) return this.awaitCall(entry.step);
      const isKept = execution.calls.changes.accept(entry, call);
      if (!isKept) return this.reportMismatch(entry.step, call);
    }
    execution.deliver(entry);
    this.pollMs = POLL_MS_MIN;
    this.refusedSuspensions = 0;
    const { position } = execution;
    if (position <= this.progress.position) return undefined;
    this.progress = { position, at: performance.now() };
    this.holders = undefined;
    return undefined;
  }

  /** Waits for the code to make a recorded call, or reports it as missing. */
  private awaitCall(id: string): Action {
    const { execution, waitedMs } = this;
    const { timers, ending } = execution;
    if (!ending && timers.fireDue()) return undefined;
    if (ending || waitedMs > UNORDERED_MS_MAX) return this.reportMismatch(id);
    const isWorking = this.isUnordered || execution.awaitsCallback || timers.isDueSoon;
    if (!isWorking && waitedMs > STALL_MS && !this.mayAwaitPermit()) return this.reportMismatch(id);
    if (execution.hasPendingCalls) stalledReplays.add(this);
    return this.stall();
  }

  /**
   * Code that has made only recorded calls may lack a permit for the next, although the first run
   * had enough. That is ruled out once all who could hold one have ended or been unwound.
   */
  private mayAwaitPermit(): boolean {
    if (this.execution.calls.all.some((call) => !call.isRecorded)) return false;
    this.holders ??= possibleHolders(this.execution);
    if (this.holders.size === 0) return false;
    releaseIdle(this.holders);
    return true;
  }

  /** Waits for a promise of the code, and frees the permit that it may be waiting for. */
  private stall(): Action {
    const { execution, waitedMs } = this;
    const now = performance.now();
    if (waitedMs > STALL_MS && now - this.relievedAt > STALL_MS && !execution.timers.isDueSoon) {
      this.relievedAt = now;
      relieve(execution, waitedMs > BUSY_MS_MAX / 2);
      // Replays that each need several permits at once can hold one another up for ever.
      const [oldest] = stalledReplays;
      const isRival =
        oldest?.definition === this.definition || sharing.has(this.definition) || this.holders;
      if (stalledReplays.has(this) && oldest !== this && isRival && this.running.size === 0) {
        execution.discard();
        unwind(execution);
        return this.restart();
      }
    }
    const isRemote = execution.timers.hasDurable && !execution.isCatchingUp;
    return isRemote ? this.poll() : this.idle(STALL_MS / 4);
  }

  private async reportMismatch(id: string, changed?: Call): Promise<void> {
    const { calls, cleanup } = this.execution;
    // A cleanup step may not send the calls of its function.
    const isChange = changed && !cleanup;
    await this.sync(isChange ? { calls: [changed.message()] } : calls.reportMissing(id));
    if (!this.exit) throw new Error("the journal changed during replay");
  }

  /** Ends the attempt at a recorded call. The server stores only one line of the `reason`. */
  private async reportMissing(id: string, reason: unknown): Promise<void> {
    if (reason === undefined) return this.reportMismatch(id);
    const { task, masker } = this.execution;
    const { type, message, stack } = describe(reason);
    console.error(`standfast: ${task}: replay stopped at ${id}: ${masker.error(stack, type)}`);
    await this.sync({ missing: id, error: `${type}: ${message}` });
    if (!this.exit) throw reason;
  }

  /** Sends the cancellations. Returns `undefined` if there are none. */
  private cancel(isLeaving = false): Action {
    const { calls, timers } = this.execution;
    // A replayed call is sent first, so that a mismatch is found.
    const sendable = take(calls.cancelled, BATCH_MAX, (it) => isLeaving || !calls.unsent.has(it));
    for (const id of timers.cleared) if (!this.open.has(id)) timers.cleared.delete(id);
    const cleared = take(timers.cleared, BATCH_MAX - sendable.length);
    if (sendable.length + cleared.length === 0) return undefined;
    const recording = this.recordTimers();
    if (recording) return recording;
    for (const call of sendable) calls.cancelled.delete(call);
    for (const id of cleared) timers.cleared.delete(id);
    return this.sync({ cancel: [...sendable.map(({ id }) => id), ...cleared] });
  }

  /** Reports late cancellations and lost races, before a new call can repeat their effects. */
  private reportDiscarded(): Action {
    const { losers, discarded, unsent } = this.execution.calls;
    const [next] = unsent;
    if (!next || !(losers.mayRepeat(next) || discarded.length > 0)) return undefined;
    // Open calls go first, because the code may have made them before it cancelled.
    if ([...unsent].some(({ id }) => this.open.has(id))) return undefined;
    // A replay must know the timer that has won.
    const recording = this.recordTimers();
    if (recording) return recording;
    discarded.push(...losers.takeBefore(next));
    return this.sendDiscarded();
  }

  /** Reports them once the code has ended, because a later turn or its caller may repeat them. */
  private reportUnread(): Action {
    const { calls, cleanup, isCatchingUp } = this.execution;
    if (cleanup || isCatchingUp) return undefined;
    calls.discarded.push(...calls.losers.takeAll());
    return this.sendDiscarded();
  }

  private sendDiscarded(): Action {
    const abandon = this.execution.calls.discarded.splice(0, BATCH_MAX);
    return abandon.length > 0 ? this.sync({ abandon }) : undefined;
  }

  /** Sends what replay needs to know about native timers. Returns `undefined` if there is nothing. */
  private recordTimers(): Action {
    const { timers } = this.execution;
    timers.record();
    if (timers.outbox.length === 0) return undefined;
    return this.sync({ calls: timers.outbox.splice(0, BATCH_MAX) });
  }

  private persistTimers(): Action {
    const { timers } = this.execution;
    if (timers.outbox.length === 0) timers.persist(OPEN_MAX - BATCH_MAX - this.open.size);
    return this.recordTimers();
  }

  /** Sends new calls and starts local ones. Returns `undefined` if there are none. */
  private send(): Action {
    const { execution, unoffered } = this;
    const { timers, ending } = execution;
    const { inline, cancelled, unsent } = execution.calls;
    if (unsent.size + inline.size + timers.outbox.length === 0) return undefined;
    if (unsent.size > 0) timers.record();
    if (timers.outbox.length >= BATCH_MAX) return this.recordTimers();
    const calls = this.nextBatch(timers.outbox.length);
    const restricted = calls.find(({ spec }) => spec.needsRoot);
    if (restricted && this.isRoot === undefined) return this.sync({});
    if (restricted && !this.isRoot) {
      const message = "continueAsNew() is not available in a child task or a step of a larger plan";
      execution.settleAsFailed(restricted, message);
      return Promise.resolve();
    }
    const waiting = this.toOffer();
    const local = calls.filter((call) => this.handlerOf(call) && !cancelled.has(call));
    // A tool's context may have changed while it waited for its approval, so it is sent again.
    const room = BATCH_MAX - timers.outbox.length - calls.length;
    const start = this.startable([...waiting.slice(0, room), ...local]);
    if (execution.ending !== ending) return Promise.resolve();
    if (calls.length + start.length === 0) return undefined;
    const sent = [...start.filter((it) => it.spec.covers && inline.has(it)), ...calls];
    for (const call of calls) {
      unsent.delete(call);
      if (!call.spec.body) continue;
      inline.add(call);
      unoffered.add(call);
    }
    for (const call of start) unoffered.delete(call);
    const messages = [...timers.outbox.splice(0), ...sent.map((it) => it.message())];
    // Offering a waiting call again is no progress, and must not postpone the suspension.
    if (calls.length > 0) this.progress.at = performance.now();
    return this.sync({ calls: messages, start: start.map(({ id }) => id) });
  }

  /** Returns the oldest calls that may have become ready. */
  private toOffer(): Call[] {
    const { unoffered, running } = this;
    const { inline } = this.execution.calls;
    for (const call of unoffered) {
      if (inline.has(call))
        return take(inline, BATCH_MAX, (it) => unoffered.has(it) && !running.has(it.id));
      unoffered.delete(call);
    }
    return [];
  }

  private offerAll(): void {
    for (const call of this.execution.calls.inline) this.unoffered.add(call);
  }

  /** Selects the calls that can run beside each other and the running ones. */
  private startable(candidates: Call[]): Call[] {
    const { running, execution } = this;
    const free = OWN_SLOTS - (running.size - this.spares) + this.host.spareSlots;
    if (!candidates.some(({ spec }) => spec.recording)) return take(candidates, free);
    const active = [...running].flatMap((id) => execution.pending.get(id)?.spec.recording ?? []);
    const starting: typeof active = [];
    return take(candidates, free, ({ id, spec: { recording } }) => {
      if (recording && !recording.mayStart(id, active, starting)) return false;
      if (recording) starting.push(recording);
      return true;
    });
  }

  /** Open calls go first, so that a mismatch is found before anything new runs. */
  private nextBatch(reserved: number): Call[] {
    const { losers, unsent, pending } = this.execution.calls;
    if (unsent.size === 0) return [];
    const isUnsent = (id: string) => unsent.has(pending.get(id) as Call);
    let calls = take(this.open, BATCH_MAX - reserved, isUnsent).map(
      (id) => pending.get(id) as Call,
    );
    if (calls.length === 0) {
      calls = take(unsent, Math.min(BATCH_MAX, OPEN_MAX - this.open.size) - reserved);
      const repeat = calls.findIndex((call) => losers.mayRepeat(call));
      if (repeat >= 0) calls.length = repeat;
    }
    let bytes = 0;
    return calls.filter((call, index) => {
      bytes += call.bytes;
      return index === 0 || bytes <= BATCH_BYTES_MAX;
    });
  }

  /** A handler that is called by name can skip the queue too, unless it names one. */
  private handlerOf({ spec }: Call): Handler | undefined {
    if (spec.body || !spec.isHandler) return spec.body;
    const queue = spec.step.queue ?? this.definition.registry.steps.get(spec.target)?.options.queue;
    return queue ? undefined : this.host.handler(spec.target);
  }

  private finish(ending: Ending): Action {
    const { execution } = this;
    const { unsent, inline, pending, cancelled } = execution.calls;
    const { size } = this.open;
    for (const id of this.running) {
      const call = pending.get(id);
      if (!call?.spec.isInterruptible || call.isCancelled) continue;
      call.isCancelled = true;
      cancelled.add(call);
    }
    if (cancelled.size > 0 && this.running.size > 0) return this.cancel() ?? this.idle();
    if (this.running.size > 0) return this.idle();
    if (pending.values().some((it) => it.isUnwinding)) return this.wait();
    const mustClose = size > CLOSE_MAX || inline.size > 0;
    const recording = execution.position > 0 || size > 0 ? this.recordTimers() : undefined;
    if (recording) return recording;
    if (mustClose && size < this.openAtClose) {
      this.openAtClose = size;
      return this.sync({ close: true });
    }
    if (unsent.size + inline.size > 0) return this.suspend();
    execution.conversation?.checkSaved();
    return execution.returnsSignals ? this.returnSignals(ending) : this.leave(ending);
  }

  /** Ends the remaining waits, so that they take no more signals, and returns the unread ones. */
  private async returnSignals(ending: Ending): Promise<void> {
    const { execution } = this;
    const isWaiting = execution.calls.all.some(({ spec }) => spec.step.uses === "signal");
    if (isWaiting) await this.sync({ close: true });
    while (this.isBehind && !this.exit) await this.sync({});
    const unread = execution.signals.allUnread;
    while (unread.length > 0 && !this.exit) {
      await this.sync({ unread: unread.splice(0, BATCH_MAX) });
    }
    this.exit ??= ending;
  }

  private wait(): Action {
    const { calls, timers, cleanup, task, expected } = this.execution;
    const { pending, running, undecided } = calls;
    const isRemote = pending.size > running.size + undecided.size || timers.hasDurable;
    if (this.running.size + undecided.size > 0) return isRemote ? this.poll() : this.idle();
    // On another build, suspending without an open call would be a mismatch.
    const missing = expected.values().find((id) => calls.changes.isOfOtherBuild(id));
    if (missing) return this.awaitCall(missing);
    const { isComputing } = this.execution;
    if (isComputing && (!timers.hasPending || timers.isReleased || cleanup)) return this.stall();
    if (timers.isDueSoon && !isRemote) return this.stall();
    const lagMs = Math.min(2 * (lags.get(task) ?? 0), UNORDERED_MS_MAX);
    if (this.waitedMs < (timers.isDueSoon ? BUSY_MS_MAX : lagMs)) return this.poll();
    return this.persistTimers() ?? this.suspend();
  }

  private async poll(): Promise<void> {
    if (await this.idle(this.pollMs)) return;
    this.pollMs = Math.min(this.pollMs * 2, POLL_MS_MAX);
    // The server does not say which calls have become ready. A limit admits the oldest first.
    const { unoffered, running } = this;
    const { inline } = this.execution.calls;
    const isDue = performance.now() - this.sweptAt > inline.difference(unoffered).size * SWEEP_MS;
    if (isDue) this.sweptAt = performance.now();
    const waiting = (call: Call) => !running.has(call.id);
    for (const call of take(inline, isDue ? Infinity : BATCH_MAX, waiting)) unoffered.add(call);
    await this.sync({});
  }

  private async suspend(): Promise<void> {
    const { execution } = this;
    const { actions } = execution;
    await this.sync({ suspend: true });
    if (this.exit === "suspended") {
      const { wake, clock } = this.host;
      const suspension = new Suspension(execution.task, this.progress.at, wake, clock);
      execution.suspend(suspension);
      if (execution.actions > actions) suspension.onStirred(false);
    }
    this.offerAll();
    if (this.exit || this.execution.nextEntry || this.refusedSuspensions++ === 0) return;
    // A call is ready for its function, but this code has not made it or cannot claim it yet.
    const [missing] = this.execution.expected;
    await (missing ? this.awaitCall(missing) : this.poll());
  }

  /** Waits for the code, a local call or a cancellation. Returns false after a timeout. */
  private idle(timeoutMs?: number): Promise<boolean> {
    return new Promise((resolve) => {
      const timer = timeoutMs === undefined ? undefined : setTimeout(resolve, timeoutMs, false);
      this.wake = () => {
        this.wake = undefined;
        clearTimeout(timer);
        resolve(true);
      };
    });
  }

  private async sync(request: Request): Promise<void> {
    const { execution } = this;
    this.isBehind = false;
    const { received: from, recorded } = execution;
    const { cleanup } = this.definition.registry;
    execution.isCurrent &&= !request.calls?.length;
    const message: SyncRequest = { from, recorded, runtime: RUNTIME, cleanup };
    if (this.definition.isPinned) message.pinned = true;
    if (request.calls?.length) Object.assign(message, execution.unstoredBeginning);
    const response = await this.host.sync(Object.assign(message, request));
    if (response.seed) execution.unstoredBeginning = undefined;
    if (request.describe) {
      execution.configure(response);
      this.described = response.described ?? {};
    }
    if (response.status !== "running") this.exit = response.status;
    if (request.calls?.length) this.openAtClose = Infinity;
    execution.run = response.run;
    this.isRoot = response.is_root ?? false;
    this.open = new Set(response.open);
    execution.recorded = Math.max(recorded, response.length + this.open.size);
    for (const entry of response.entries ?? []) execution.receive(entry);
    execution.isCurrent = execution.received >= response.length;
    this.isBehind ||= !execution.isCurrent;
    for (const claim of response.claims ?? []) this.runCall(claim);
    for (const call of response.started?.map((id) => execution.pending.get(id)) ?? []) {
      if (call) call.hasStarted = true;
    }
  }

  /** Lets the next call of a step try for the slot that another has freed. */
  private offerNext(ended: Call): void {
    const { unoffered, running, execution } = this;
    const isNext = (call: Call) =>
      call !== ended &&
      call.spec.target === ended.spec.target &&
      !unoffered.has(call) &&
      !running.has(call.id);
    for (const call of take(execution.calls.inline, 1, isNext)) unoffered.add(call);
  }

  private runCall(claim: Schemas["Claim"]): void {
    const { pending, running, cancelled } = this.execution.calls;
    const call = pending.get(claim.step);
    if (!call || this.running.has(call.id)) return;
    const { id, fingerprint, hint, spec, isRecorded } = call;
    claim.input ??= spec.args && decodeSnapshot(spec.args);
    this.execution.masker.add("args", claim.input, spec.step.sensitive); // It may be modified.
    call.hasStarted = true;
    spec.recording?.onClaimed(call);
    const isSpare = this.running.size - this.spares >= OWN_SLOTS;
    if (isSpare) this.spares++;
    this.running.add(id);
    running.add(call);
    this.refusedSuspensions = 0;
    const run = () => this.host.runCall(claim, this.handlerOf(call), isSpare);
    const runAsStep = () => runOutsideTask(() => runOutsideScope(run));
    const context = spec.body && call.context;
    void (context?.runInAsyncScope(runAsStep) ?? run()).then(({ position, output, at_ms } = {}) => {
      spec.recording?.onAttemptEnded();
      spec.onAttemptEnded?.();
      this.running.delete(id);
      running.delete(call);
      this.unoffered.add(call);
      if (isSpare) this.spares--;
      if (spec.step.concurrency != null || spec.step.workspace) this.offerNext(call);
      // Only the journal says whether an operator removed the fingerprint of an older call.
      if (typeof position !== "number" || isRecorded) this.isBehind = true;
      else
        this.completions.set(position, {
          step: id,
          fingerprint,
          hint,
          status: "succeeded",
          output,
          at_ms,
        });
      // A running call cannot be cancelled, but its retry can.
      if (call.isCancelled && pending.has(id)) cancelled.add(call);
      this.wake?.();
    });
  }
}

/** Random bytes for the next seeds. Drawing them costs the same for one seed as for all. */
let entropy = Buffer.alloc(0);
let entropyUsed = 0;

function begin(): Beginning {
  if (entropyUsed === entropy.length) [entropy, entropyUsed] = [randomBytes(256 * SEED_BYTES), 0];
  entropyUsed += SEED_BYTES;
  const seed = entropy.toString("hex", entropyUsed - SEED_BYTES, entropyUsed);
  return { started_at_ms: Date.now(), seed };
}

/** Returns the first matching items without visiting the rest. */
function take<T>(items: Iterable<T>, count: number, matches = (_: T) => true): T[] {
  const taken: T[] = [];
  for (const item of items) {
    if (taken.length >= count) break;
    if (matches(item)) taken.push(item);
  }
  return taken;
}
