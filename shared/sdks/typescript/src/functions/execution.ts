// A function's running code and its position in the journal. It outlives attempts while cached.

import { runInScope, type Scope } from "../worker/process-guard.js";
import { type Base, Call, type CallSpec } from "./call.js";
import { runInTask, runOutsideTask } from "./context.js";
import type { TaskDefinition } from "./definitions.js";
import { CallIds } from "./identity.js";
import { type JournalEntry, RUNTIME } from "./protocol.js";
import { sizeOf } from "./sharing.js";

/** The number of recent calls whose arguments are kept for sharing, in total and per handler. */
const BASES_MAX = 6;
const HANDLER_BASES_MAX = 2;

export type Ending = { output: unknown } | { error: unknown };

export class Execution implements Scope {
  /** The calls whose entries have not been delivered. */
  readonly pending = new Map<string, Call>();
  /** The pending calls that this execution has not sent. */
  readonly unsent = new Set<Call>();
  /** The pending calls that cannot be sent until their `needsApproval` has returned. */
  readonly undecided = new Set<Call>();
  /** The pending inline calls that it has sent. */
  readonly inline = new Set<Call>();
  /** The pending calls whose cancellation has not been sent. */
  readonly cancelled = new Set<Call>();
  /** The recorded calls that the code has not made yet. */
  readonly expected = new Set<string>();
  /** The number of entries received. */
  received = 0;
  run: unknown;
  /** The version of the replay rules that apply to the journal. */
  runtime = RUNTIME;
  /** The most calls that the server has reported, by which it detects lost writes. */
  recorded = 0;
  ending: Ending | undefined;
  /** Until when the code may be waiting for something other than a call. */
  busyUntil = 0;
  /** Called when the code makes or cancels a call, or ends. Unset between attempts. */
  onActivity: (() => void) | undefined;

  private readonly ids: CallIds;
  /** The undelivered entries by position. */
  private readonly entries = new Map<number, JournalEntry>();
  /** The entries without a fingerprint whose calls the code has not made. */
  private readonly kept = new Map<string, { entry: JournalEntry; position: number }>();
  private readonly markers = new Map<string, boolean>();
  /** The IDs of the calls whose promises the code has not used. */
  private readonly unawaited = new Set<string>();
  private controller: AbortController | undefined;
  private amend: ((spec: CallSpec) => CallSpec) | undefined;
  private bases: Base[] = [];
  private delivered = 0;
  private deliveredBytes = 0;
  private state: "new" | "started" | "discarded" = "new";

  constructor(
    readonly definition: TaskDefinition,
    private readonly task: string,
    step: string,
  ) {
    this.ids = new CallIds(step);
  }

  /** Estimates the data that the code may be holding. */
  get bytes(): number {
    const held = [...this.bases, ...this.pending.values()];
    return held.reduce((sum, { bytes }) => sum + bytes, this.deliveredBytes);
  }

  get nextEntry(): JournalEntry | undefined {
    return this.entries.get(this.delivered);
  }

  /** Whether the code is repeating what an earlier attempt did. */
  get isReplaying(): boolean {
    return this.expected.size > 0 || this.delivered < this.received;
  }

  /** Whether the code is certainly working or waiting outside the journal. */
  get isComputing(): boolean {
    return !this.ending && this.pending.size === 0;
  }

  /** Starts the code, unless it is already running. */
  start(input: unknown): void {
    if (this.state !== "new") return;
    this.state = "started";
    this.deliveredBytes = sizeOf(input);
    const controller = () => this.abortController();
    const context = {
      id: this.task,
      get signal() {
        return controller().signal;
      },
    };
    this.inTask(async () => {
      try {
        this.end({ output: await this.definition.body(input as never, context) });
      } catch (error) {
        this.end({ error });
      }
    });
  }

  end(ending: Ending): void {
    if (this.ending) return;
    this.ending = ending;
    const [first, ...others] = this.unawaited;
    if (first && "output" in ending) {
      const calls = others.length > 0 ? `${first} and ${others.length} more` : first;
      console.warn(
        `standfast: ${this.task}: ${this.definition.name} returned without awaiting ${calls}. ` +
          "Such a call may be cancelled, and its errors are ignored. Add `await`.",
      );
    }
    this.notify();
  }

  onStrayError(error: unknown): void {
    this.end({ error });
  }

  abort(reason: unknown): void {
    this.inTask(() => this.abortController().abort(reason));
  }

  /** Abandons the code. Its promises never settle, so no `catch` or `finally` block runs. */
  discard(): void {
    this.state = "discarded";
  }

  expectActivity(ms: number): void {
    this.busyUntil = Math.max(this.busyUntil, performance.now() + ms);
  }

  call(prefix: string, spec: CallSpec): Promise<unknown> {
    return this.add(this.ids.next(prefix + spec.name), this.amend?.(spec) ?? spec);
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

  /** Records a version marker, unless the history continues without it. */
  mark(prefix: string, spec: CallSpec): boolean {
    const name = prefix + spec.name;
    let isMarked = this.markers.get(name);
    if (isMarked === undefined) {
      const id = this.ids.next(name);
      isMarked = this.expected.size === 0 || this.expected.has(id) || this.kept.has(id);
      this.markers.set(name, isMarked);
      if (isMarked) void this.add(id, spec);
    }
    return isMarked;
  }

  receive(entry: JournalEntry): void {
    const position = this.received++;
    this.entries.set(position, entry);
    if (entry.fingerprint || this.pending.has(entry.step)) this.noteRecorded(entry.step);
    else this.kept.set(entry.step, { entry, position });
  }

  /** Notes that the server has a call. */
  noteRecorded(id: string): void {
    const call = this.pending.get(id);
    if (call) call.isRecorded = true;
    else this.expected.add(id);
  }

  /** Passes `nextEntry` to its call, if the code has made it. */
  deliver(entry: JournalEntry): void {
    this.entries.delete(this.delivered++);
    this.expected.delete(entry.step);
    const call = this.pending.get(entry.step);
    if (!call) return;
    this.deliveredBytes += sizeOf(entry.output);
    if (call.base && entry.fingerprint) this.addBase(call.base);
    this.settle(call, entry);
  }

  settle(call: Call, entry: JournalEntry): void {
    this.pending.delete(call.id);
    this.undecided.delete(call);
    this.unsent.delete(call);
    this.inline.delete(call);
    this.cancelled.delete(call);
    call.settle(entry);
  }

  private add(id: string, spec: CallSpec): Promise<unknown> {
    const kept = this.kept.get(id);
    const isRecorded = this.expected.delete(id) || this.kept.delete(id);
    if (this.state === "discarded" || (this.ending && !isRecorded)) return new Promise(() => {});
    const call: Call = new Call(id, spec, this.delivered, this.bases, () => this.cancel(call));
    call.isRecorded = isRecorded;
    if (spec.kind !== "value") this.unawaited.add(id);
    call.promise.onAwait = () => this.unawaited.delete(id);
    this.pending.set(id, call);
    this.unsent.add(call);
    if (kept && kept.position < this.delivered) this.settle(call, kept.entry);
    else if (spec.signal?.aborted) this.cancel(call);
    else if (spec.needsApproval && !isRecorded) void this.decide(call, spec.needsApproval);
    this.notify();
    return call.promise;
  }

  /** Holds a call back until its check returns. A check that throws fails the function. */
  private async decide(call: Call, check: () => boolean | PromiseLike<boolean>): Promise<void> {
    this.unsent.delete(call);
    this.undecided.add(call);
    try {
      if (!(await runOutsideTask(check))) delete call.spec.step.approval;
    } catch (error) {
      if (this.undecided.has(call)) this.end({ error });
    }
    if (!this.undecided.delete(call) || this.ending) return;
    this.unsent.add(call);
    this.notify();
  }

  /** Once the server has a call, the journal decides whether its cancellation came in time. */
  private cancel(call: Call): void {
    if (this.state === "discarded") return;
    this.unawaited.delete(call.id);
    const isSent = !this.unsent.has(call) && !this.undecided.has(call);
    if (call.isRecorded || isSent) this.cancelled.add(call);
    else this.settle(call, { step: call.id, status: "cancelled" });
    this.notify();
  }

  private addBase(base: Base): void {
    let count = 0;
    this.bases = [base, ...this.bases]
      .filter(({ target }) => target !== base.target || ++count <= HANDLER_BASES_MAX)
      .slice(0, BASES_MAX);
  }

  private notify(): void {
    if (this.onActivity) this.onActivity();
    else if (this.state === "started") {
      console.warn(
        `standfast: ${this.task}: ${this.definition.name} continued after it was suspended, and ` +
          "is delayed until one of its calls settles. Move slow I/O into a step, and use sleep().",
      );
    }
  }

  private inTask(run: () => void): void {
    runInScope(this, () => runInTask({ execution: this, prefix: "" }, run));
  }

  /** Created on demand: it is expensive, and most functions never use it. */
  private abortController(): AbortController {
    this.controller ??= new AbortController();
    return this.controller;
  }
}
