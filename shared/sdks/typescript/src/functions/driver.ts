// One attempt of a function: replays its journal, sends its calls and decides when to suspend.

import { clearTimeout, setImmediate, setTimeout } from "node:timers";
import { decode } from "../codec.js";
import type { Handler } from "../handler.js";
import type { Schemas } from "../types.js";
import type { Call } from "./call.js";
import type { TaskDefinition } from "./definitions.js";
import { type Ending, Execution } from "./execution.js";
import {
  BATCH_MAX,
  CLOSE_MAX,
  type Completion,
  type JournalEntry,
  OPEN_MAX,
  type SyncRequest,
  type SyncResponse,
} from "./protocol.js";

/** The number of calls that one function runs in its process at once. Others use the queue. */
const LOCAL_MAX = 16;
/** A request takes no further calls once their arguments reach this size. */
const BATCH_BYTES_MAX = 1 << 20;
/** The polling interval of a function that cannot suspend. It doubles while nothing settles. */
const POLL_MS_MIN = 25;
const POLL_MS_MAX = 500;
/** How long code that seems idle may take to make a recorded call. */
const MISSING_MS = 1000;
/** Bounds the wait for code that keeps starting timers or I/O without making a call. */
const BUSY_MS_MAX = 10_000;

/** The server and worker as a function sees them. `standfast/testing` provides them in memory. */
export interface FunctionHost {
  readonly claim: Pick<Schemas["Claim"], "task" | "step" | "attempt" | "input">;
  readonly signal: AbortSignal;
  readonly isDraining: boolean;
  handler(name: string): Handler | undefined;
  sync(request: SyncRequest): Promise<SyncResponse>;
  /** Runs a claim of the last sync. Resolves when its attempt has ended, and never rejects. */
  runCall(claim: Schemas["Claim"], handler: Handler | undefined): Promise<Completion | undefined>;
}

type Request = Omit<SyncRequest, "from" | "recorded" | "runtime" | "cleanup">;

export type Exit = Ending | "suspended" | "ended" | "handed_over";

export class Driver {
  execution: Execution;
  /** The IDs of the calls that run in this process. */
  readonly running = new Set<string>();

  /** Results of local calls by journal position. */
  private readonly completions = new Map<number, JournalEntry>();
  /** The inline calls that were listed in `start` since they last may have become ready. */
  private readonly offered = new Set<Call>();
  private open = new Set<string>();
  private exit: Exit | undefined;
  /** Whether the journal may have unread entries. */
  private isBehind = false;
  private isRoot: boolean | undefined;
  private openAtClose = Infinity;
  private refusedSuspensions = 0;
  private pollMs = POLL_MS_MIN;
  /** When the code last received a result or made a call. */
  private activeAt = 0;
  /** Whether the code may have microtasks left to run. */
  private isActive = false;
  private wake: (() => void) | undefined;

  constructor(
    private readonly host: FunctionHost,
    private readonly definition: TaskDefinition,
    cached?: Execution,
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
      if (claim.attempt > 1) await this.readJournal();
      this.execution.onActivity = () => this.onActivity();
      this.onActivity();
      if (!this.exit) this.execution.start(claim.input);
      while (!this.exit) await this.advance();
    } catch (error) {
      this.exit = { error };
    }
    this.execution.onActivity = undefined;
    if (this.exit !== "suspended") this.execution.discard();
    // Local calls have no slots of their own.
    while (this.running.size > 0 && !signal.aborted) await this.idle();
    return this.exit;
  }

  private newExecution(): Execution {
    return new Execution(this.definition, this.host.claim.task, this.host.claim.step);
  }

  private onActivity(): void {
    this.activeAt = performance.now();
    this.isActive = true;
    this.wake?.();
  }

  private async readJournal(): Promise<void> {
    const { run } = this.execution;
    await this.sync({});
    if (run !== undefined && run !== this.execution.run) {
      this.execution.discard();
      this.execution = this.newExecution();
      this.isBehind = true;
    }
    while (this.isBehind && !this.exit) await this.sync({});
    for (const id of this.open) this.execution.noteRecorded(id);
  }

  /** Takes the most urgent action. */
  private advance(): Promise<unknown> | undefined {
    const { execution, host } = this;
    const { ending } = execution;
    if (this.isActive) return this.letCodeRun();
    if (ending && "error" in ending) return this.leave(ending);
    if (host.signal.aborted) return this.stop();
    this.takeCompletions();
    if (execution.nextEntry) return this.deliver(execution.nextEntry);
    if (this.isBehind || this.completions.size > 0) return this.sync({});
    const cancel = take(execution.cancelled, BATCH_MAX, (call) => !execution.unsent.has(call));
    if (cancel.length > 0) {
      for (const call of cancel) execution.cancelled.delete(call);
      return this.sync({ cancel: cancel.map(({ id }) => id) });
    }
    if (host.isDraining && execution.unsent.size + execution.inline.size > 0) {
      return this.running.size > 0 ? this.idle() : this.leave("handed_over");
    }
    return this.send() ?? (ending ? this.finish(ending) : this.wait());
  }

  private leave(exit: Exit): undefined {
    this.exit = exit;
  }

  private letCodeRun(): Promise<void> {
    return new Promise((resolve) =>
      setImmediate(() => {
        this.isActive = false;
        resolve();
      }),
    );
  }

  /** Like a handler, code that works outside a step keeps its slot and may still succeed. */
  private stop(): Promise<unknown> | undefined {
    const { isComputing, ending, pending, expected } = this.execution;
    if (isComputing) return this.idle();
    const isComplete = ending && pending.size + expected.size === 0;
    return this.leave(isComplete ? ending : { error: this.host.signal.reason });
  }

  private takeCompletions(): void {
    for (const [position, entry] of this.completions) {
      if (position > this.execution.received) continue;
      if (position === this.execution.received) this.execution.receive(entry);
      this.open.delete(entry.step);
      this.completions.delete(position);
    }
  }

  private deliver(entry: JournalEntry): Promise<unknown> | undefined {
    const call = this.execution.pending.get(entry.step);
    if (entry.fingerprint && entry.fingerprint !== call?.fingerprint) {
      return call ? this.reportMismatch({ calls: [call.message()] }) : this.awaitCall(entry.step);
    }
    this.execution.deliver(entry);
    this.pollMs = POLL_MS_MIN;
    this.refusedSuspensions = 0;
    this.onActivity();
    return this.letCodeRun();
  }

  /** Gives the code time to make a recorded call, and then reports it as missing. */
  private awaitCall(id: string): Promise<unknown> {
    if (this.execution.isComputing) return this.idle();
    const ms = this.busyMs(this.execution.ending ? 0 : MISSING_MS);
    return ms > 0 ? this.idle(ms) : this.reportMismatch({ missing: id });
  }

  private async reportMismatch(request: Request): Promise<void> {
    await this.sync(request);
    if (!this.exit) throw new Error("the journal changed during replay");
  }

  /** Returns how much longer the code may be waiting for something other than a call. */
  private busyMs(atLeastMs: number): number {
    const until = Math.max(this.execution.busyUntil, this.activeAt + atLeastMs);
    return Math.min(until, this.activeAt + BUSY_MS_MAX) - performance.now();
  }

  /** Sends new calls and starts local ones. Returns `undefined` if there are none. */
  private send(): Promise<unknown> | undefined {
    const { execution, offered, running } = this;
    const calls = this.nextBatch();
    const restricted = calls.find(({ spec }) => spec.needsRoot);
    if (restricted && this.isRoot === undefined) return this.sync({});
    if (restricted && !this.isRoot) {
      const message = "continueAsNew() is not available in a child task or a step of a larger plan";
      execution.settle(restricted, { step: restricted.id, status: "failed", message });
      return this.letCodeRun();
    }
    const waiting = take(
      execution.inline,
      LOCAL_MAX,
      (it) => !offered.has(it) && !running.has(it.id),
    );
    const local = calls.filter((call) => this.handlerOf(call) && !execution.cancelled.has(call));
    const start = [...waiting, ...local].slice(0, LOCAL_MAX - running.size);
    if (calls.length + start.length === 0) return undefined;
    for (const call of calls) {
      execution.unsent.delete(call);
      if (call.spec.body) execution.inline.add(call);
    }
    for (const call of start) if (call.spec.body) offered.add(call);
    return this.sync({ calls: calls.map((it) => it.message()), start: start.map(({ id }) => id) });
  }

  /** Open calls go first, so that a mismatch is found before anything new runs. */
  private nextBatch(): Call[] {
    const { unsent, pending } = this.execution;
    if (unsent.size === 0) return [];
    const known = [...this.open].flatMap((id) => pending.get(id) ?? []);
    let calls = take(known, BATCH_MAX, (call) => unsent.has(call));
    if (calls.length === 0) calls = take(unsent, Math.min(BATCH_MAX, OPEN_MAX - this.open.size));
    let bytes = 0;
    return calls.filter((call, index) => {
      bytes += call.bytes;
      return index === 0 || bytes <= BATCH_BYTES_MAX;
    });
  }

  private handlerOf({ spec }: Call): Handler | undefined {
    return spec.isHandler && !spec.step.queue ? this.host.handler(spec.target) : spec.body;
  }

  private finish(ending: Ending): Promise<unknown> | undefined {
    const { unsent, inline } = this.execution;
    const { size } = this.open;
    if (this.running.size > 0) return this.idle();
    if ((size > CLOSE_MAX || inline.size > 0) && size < this.openAtClose) {
      this.openAtClose = size;
      return this.sync({ close: true });
    }
    return unsent.size + inline.size > 0 ? this.suspend() : this.leave(ending);
  }

  private wait(): Promise<unknown> {
    const { size } = this.running;
    const { pending, undecided } = this.execution;
    if (pending.size <= size + undecided.size) return this.idle();
    const busyMs = size + undecided.size > 0 ? Infinity : this.busyMs(0);
    return busyMs > 0 ? this.poll(busyMs) : this.suspend();
  }

  private async poll(limitMs = Infinity): Promise<void> {
    if (await this.idle(Math.min(this.pollMs, limitMs))) return;
    this.pollMs = Math.min(this.pollMs * 2, POLL_MS_MAX);
    this.offered.clear();
    await this.sync({});
  }

  private async suspend(): Promise<void> {
    await this.sync({ suspend: true });
    this.offered.clear();
    if (this.exit || this.execution.nextEntry || this.refusedSuspensions++ === 0) return;
    // An inline call is ready, but this code has no closure for it or cannot claim it yet.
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
    const response = await this.host.sync({ from, recorded, ...request } as SyncRequest);
    if (response.status !== "running") this.exit = response.status;
    if (request.calls?.length) this.openAtClose = Infinity;
    execution.run = response.run;
    this.isRoot = response.is_root ?? false;
    this.open = new Set(response.open);
    execution.recorded = Math.max(recorded, response.length + this.open.size);
    for (const entry of response.entries ?? []) execution.receive(entry);
    this.isBehind ||= response.length > execution.received;
    for (const claim of response.claims ?? []) this.runCall(claim);
  }

  private runCall(claim: Schemas["Claim"]): void {
    const { pending, cancelled } = this.execution;
    const call = pending.get(claim.step);
    if (!call || this.running.has(call.id)) return;
    const { id, fingerprint, spec, isRecorded } = call;
    claim.input ??= spec.args && decode(spec.args.json);
    this.running.add(id);
    this.refusedSuspensions = 0;
    void this.host.runCall(claim, this.handlerOf(call)).then(({ position, output } = {}) => {
      this.running.delete(id);
      this.offered.delete(call);
      // Only the journal says whether an operator removed the fingerprint of an older call.
      if (typeof position !== "number" || isRecorded) this.isBehind = true;
      else this.completions.set(position, { step: id, fingerprint, status: "succeeded", output });
      // A running call cannot be cancelled, but its retry can.
      if (spec.signal?.aborted && pending.has(id)) cancelled.add(call);
      this.wake?.();
    });
  }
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
