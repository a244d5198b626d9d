// One call that a function has made.

import { AsyncResource } from "node:async_hooks";
import { decodeSnapshot, type Snapshot } from "../codec.js";
import { CallCancelled, Expired, Rejected, Skipped, StepFailed } from "../errors.js";
import type { Handler } from "../handler.js";
import type { Step } from "../plan.js";
import type { Execution } from "./execution.js";
import { fingerprint } from "./identity.js";
import type { Recording } from "./own-data/recording.js";
import { patch, SHARED_BYTES_MIN, shareState, sizeOf } from "./patches.js";
import type { CallKind, CallMessage, Covers, JournalEntry } from "./protocol.js";
import { orderHint, WRITER_MARK } from "./recorded.js";
import type { Result } from "./result.js";
import { SINCE } from "./versions.js";

const ERRORS = {
  failed: StepFailed,
  rejected: Rejected,
  expired: Expired,
  skipped: Skipped,
  cancelled: CallCancelled,
};

export interface CallSpec {
  /** The whole ID of a callback's wait. Other calls are numbered. */
  id?: string;
  /** The name in the call's ID. */
  name: string;
  /** The inputs of the fingerprint. */
  target: string;
  args?: Snapshot;
  /** How long a timer or wait lasts, or when it ends, in milliseconds. */
  duration?: number | undefined;
  step: Partial<Step>;
  /** The option of a child task. That of another call is in `step`. */
  sensitive?: unknown;
  kind?: CallKind;
  /** Further fields of its message. */
  fields?: Pick<CallMessage, "next_action" | "unread" | "kind">;
  /** Whether the call runs the handler `target` with `args`. */
  isHandler?: true;
  /** The code of a local or inline call, which only its function can start. */
  body?: Handler;
  /** Set if a tool may have an approval or effect. Its next attempt runs from the latest result. */
  covers?: () => Covers;
  /** Set if its code can change the task's own data. */
  recording?: Recording;
  /** Whether its output lists those changes even if there are none. Read only when it is sent. */
  listsChanges?: () => boolean;
  /** Called when an attempt in this process has ended, even if its code is still running. */
  onAttemptEnded?: () => void;
  /** Whether the handler is defined elsewhere, so that only the server knows all its options. */
  isForeign?: boolean;
  /** Whether only the root function of a task may make this call. */
  needsRoot?: true;
  /** Whether cancelling the call also ends its running attempt. */
  isInterruptible?: boolean | undefined;
  /** The fields of `args` that a deployment may change. */
  editable?: readonly string[] | undefined;
  /** Whether the call still runs after its task was cancelled or has failed. */
  isCleanup?: boolean | undefined;
  signal?: AbortSignal | undefined;
  /** Aborted when the call's branch has lost a `race`. */
  withdrawal?: AbortSignal;
  /**
   * Decides whether a new call keeps `step.approval`. The call has its ID before that, and replay
   * skips the check, so the check may do I/O.
   */
  needsApproval?: (() => boolean | PromiseLike<boolean>) | undefined;
  /** Converts the entry to the call's result, or throws. It may return a promise. */
  read?: (entry: JournalEntry) => unknown;
}

/** A delivered call with which later calls can share arguments. */
export interface Base {
  id: string;
  target: string;
  args: unknown;
  bytes: number;
}

/** The `state` call of a turn, and the stored state that it has returned. */
export interface StateBase {
  id: string;
  state: unknown;
}

export class Call {
  id = "";
  readonly fingerprint: string;
  /** The same for calls that only their order tells apart. */
  readonly identity: string;
  /** The number of earlier calls with its `identity`. */
  repeats = 0;
  /** The turn in which it was made, and the call whose entry had started that turn. */
  readonly turn: number;
  readonly cause: string | undefined;
  /** Whether every replay makes it at the same point. */
  readonly isOrdered: boolean;
  /** Whether the call was found on the server, rather than created by this execution. */
  isRecorded = false;
  isCancelled: boolean;
  /** Whether the lost calls that it may repeat have been reported. */
  isCheckedForRepeats = false;
  /** The IDs of the pending child tasks that have lost a race, and may have made this call. */
  readonly overtakes: string[] = [];
  /** Whether this execution has run an attempt of it. */
  hasStarted = false;
  /** The caller's `AsyncLocalStorage` values, for a step that its function starts. */
  readonly context: { runInAsyncScope<T>(run: () => T): T } | undefined;
  /** Receives its entry. */
  settle = (entry: JournalEntry): void => this.result.settle(entry);

  private readonly seen: number;
  private readonly onAbort: () => void;
  /** Set if the arguments are worth sharing. */
  private readonly shareable: unknown;

  constructor(
    /** Includes the scopes. */
    readonly name: string,
    readonly stem: string,
    readonly spec: CallSpec,
    readonly result: Result,
    execution: Execution,
    private readonly bases: readonly Base[],
    private readonly stored?: StateBase,
  ) {
    const { target, isHandler, body, duration, signal } = spec;
    const args = spec.args ? decodeSnapshot(spec.args) : null;
    const hasDuration = duration !== undefined && execution.runtime >= SINCE.durations;
    this.fingerprint = fingerprint(target, hasDuration ? [args, duration] : args);
    this.identity = `${stem} ${this.fingerprint}`;
    this.seen = execution.position;
    this.turn = execution.turns;
    this.cause = execution.cause;
    this.isOrdered = execution.isOrdered;
    this.shareable = isHandler && this.bytes >= SHARED_BYTES_MIN ? args : undefined;
    this.context = isHandler || body ? new AsyncResource("standfast.call") : undefined;
    this.isCancelled = signal?.aborted ?? false;
    this.onAbort = () => execution.cancel(this);
    signal?.addEventListener("abort", this.onAbort);
  }

  get base(): Base | undefined {
    const { id, spec, shareable: args, bytes } = this;
    return args === undefined ? undefined : { id, target: spec.target, args, bytes };
  }

  /** Whether the call does no work, so that nothing is lost if it is dropped. */
  get isWait(): boolean {
    return this.spec.kind === "value" || ["timer", "signal"].includes(this.spec.step.uses ?? "");
  }

  /** Whether it asks a model through an adapter, so that a deployment may change its request. */
  get isModelCall(): boolean {
    return this.spec.target.startsWith("model:");
  }

  /** Whether it belongs to a branch that has lost a `race`. */
  get isUnwinding(): boolean {
    return this.spec.withdrawal?.aborted ?? false;
  }

  /** A lease, which workers cannot see, can require an approval of any call with an effect. */
  get mayWaitForApprover(): boolean {
    const { step, isForeign, isCleanup } = this.spec;
    if (step.approval || step.uses === "input") return true;
    if (isCleanup) return false;
    return this.effect ? this.effect !== "none" : Boolean(isForeign);
  }

  /** The class of its effect, if the call declares one. */
  get effect(): string | undefined {
    return (this.spec.step.effect as { class?: string } | undefined)?.class;
  }

  get hint(): string {
    return (this.spec.listsChanges?.() ? WRITER_MARK : "") + orderHint(this);
  }

  get bytes(): number {
    return this.spec.args?.json.length ?? 0;
  }

  /** Returns the call as it is sent, relative to the base that saves the most. */
  message(): CallMessage {
    const { id, spec, seen, fingerprint } = this;
    const message: CallMessage = { step: { id, ...spec.step }, seen, fingerprint, ...spec.fields };
    // The server has what the check decided, and would take this for a newly deployed approval.
    if (spec.needsApproval && this.isRecorded) delete message.step.approval;
    if (spec.kind) message.kind ??= spec.kind;
    if (spec.isHandler) message.step.args = spec.args;
    // A context that cannot be stored is refused even if this call needs no approval.
    const covers = spec.covers?.();
    if (covers && (spec.step.approval || spec.step.effect)) message.covers = covers;
    if (spec.isInterruptible) message.interruptible = true;
    if (this.overtakes.length > 0) message.overtakes = this.overtakes.splice(0);
    const { hint } = this;
    if (hint) message.hint = hint;
    const { shareable, stored, bases } = this;
    if (shareable === undefined) return message;
    const patches = bases.map(({ id, args }) => ({ base: id, ...patch(args, shareable) }));
    if (stored) patches.push({ base: stored.id, ...shareState(stored.state, shareable) });
    let least = Infinity;
    for (const { base, value, copies } of patches) {
      const bytes = copies?.length ? sizeOf(value) : Infinity;
      if (bytes >= least) continue;
      least = bytes;
      message.step.args = value;
      Object.assign(message, { base, copies });
    }
    return message;
  }

  /** Stops listening to the call's `signal`. */
  close(): void {
    this.spec.signal?.removeEventListener("abort", this.onAbort);
  }
}

/** Returns the output of a successful call, or throws the matching `CallError`. */
export function outputOf(entry: JournalEntry): unknown {
  if (entry.status === "succeeded") return entry.output ?? null;
  throw new (ERRORS[entry.status] ?? StepFailed)(entry);
}
