// One call that a function has made.

import { AsyncResource } from "node:async_hooks";
import { decodeSnapshot, type Snapshot } from "../codec.js";
import { shareState } from "../conversations/patches.js";
import { CallCancelled, Expired, Rejected, Skipped, StepFailed } from "../errors.js";
import type { Handler } from "../handler.js";
import type { Step } from "../plan.js";
import { fingerprint } from "./identity.js";
import {
  BATCH_MAX,
  type CallKind,
  type CallMessage,
  type Covers,
  type JournalEntry,
} from "./protocol.js";
import { type Trace, WRITER_MARK } from "./recorded.js";
import type { Result } from "./result.js";
import { difference, SHARED_BYTES_MIN, sizeOf } from "./sharing.js";
import { SINCE } from "./versions.js";

const ERRORS = {
  failed: StepFailed,
  rejected: Rejected,
  expired: Expired,
  skipped: Skipped,
  cancelled: CallCancelled,
};

/** The objects in its function's memory that an inline call uses. */
export interface Footprint {
  readonly mayWrite: boolean;
  readonly objects: ReadonlySet<object>;
}

export interface CallSpec {
  /** The whole ID of a callback's wait. Other calls are numbered. */
  id?: string;
  /** The name in the call's ID. */
  name: string;
  /** The inputs of the fingerprint. */
  target: string;
  args?: Snapshot;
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
  /** The function of `runStep`, whose captured values tell it from its siblings. */
  closure?: (...args: never) => unknown;
  /** Set if a tool may have an approval or effect. Its next attempt runs from the latest result. */
  covers?: () => Covers;
  /** A call that may change an object never runs beside another call that uses it. */
  footprint?: Footprint;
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

/** Receives the outcome of a call. */
export type Receiver = Pick<Result, "settle" | "reject"> & Partial<Pick<Result, "node">>;

export class Call {
  /** Empty until replay knows which recorded call this is, if any. */
  id = "";
  readonly fingerprint: string;
  /** Whether the call was found on the server, rather than created by this execution. */
  isRecorded = false;
  isCancelled = false;
  /** The IDs of the pending child tasks that have lost a race, and may have made this call. */
  readonly overtakes: string[] = [];
  /** Whether this execution has run an attempt of it. */
  hasStarted = false;
  /** The caller's `AsyncLocalStorage` values, for a step that its function starts. */
  readonly context: { runInAsyncScope<T>(run: () => T): T } | undefined;
  onAbort: (() => void) | undefined;

  /** Set if the arguments are worth sharing. */
  private readonly shareable: unknown;

  constructor(
    /** Includes the scopes. */
    readonly name: string,
    readonly stem: string,
    readonly spec: CallSpec,
    public receiver: Receiver,
    public trace: Trace,
    private readonly seen: number,
    private readonly bases: readonly Base[],
    private readonly stored?: StateBase,
  ) {
    const { target, isHandler, body } = spec;
    const args = spec.args ? decodeSnapshot(spec.args) : null;
    this.fingerprint = fingerprint(target, args);
    this.shareable = isHandler && this.bytes >= SHARED_BYTES_MIN ? args : undefined;
    this.context = isHandler || body ? new AsyncResource("standfast.call") : undefined;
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

  /** Whether it may wait for an approval. A lease, which workers cannot see, can require one. */
  get mayNeedApproval(): boolean {
    const { step, isForeign, isCleanup } = this.spec;
    if (step.approval) return true;
    if (isCleanup) return false;
    return this.effect ? this.effect !== "none" : Boolean(isForeign);
  }

  /** The class of its effect, if the call declares one. */
  get effect(): string | undefined {
    return (this.spec.step.effect as { class?: string } | undefined)?.class;
  }

  get hint(): string {
    return (this.spec.footprint?.mayWrite ? WRITER_MARK : "") + this.trace.hint;
  }

  get bytes(): number {
    return this.spec.args?.json.length ?? 0;
  }

  /** Returns the call as it is sent, relative to the base that saves the most. */
  message(runtime: number): CallMessage {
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
    if (this.overtakes.length > 0) message.overtakes = this.overtakes.splice(0).slice(-BATCH_MAX);
    if (runtime >= SINCE.hints) message.hint = this.hint;
    if (this.shareable === undefined) return message;
    let best = 0;
    for (const base of this.bases) {
      const { sent, shared, savedBytes } = difference(base.args, this.shareable);
      if (savedBytes <= best) continue;
      best = savedBytes;
      message.step.args = sent;
      message.base = base.id;
      message.shared = shared;
    }
    if (!this.stored) return message;
    const { value: args, copies } = shareState(this.stored.state, this.shareable);
    if (sizeOf(this.shareable) - sizeOf(args) <= best) return message;
    return {
      ...message,
      step: { ...message.step, args },
      base: this.stored.id,
      shared: {},
      copies,
    };
  }

  conflictsWith({ spec: { footprint: other } }: Call): boolean {
    const own = this.spec.footprint;
    if (!own || !other || !(own.mayWrite || other.mayWrite)) return false;
    for (const object of own.objects) if (other.objects.has(object)) return true;
    return false;
  }

  /** Stops listening to the call's `signal`. */
  close(): void {
    if (this.onAbort) this.spec.signal?.removeEventListener("abort", this.onAbort);
  }
}

/** Returns the output of a successful call, or throws the matching `CallError`. */
export function outputOf(entry: JournalEntry): unknown {
  if (entry.status === "succeeded") return entry.output ?? null;
  throw new (ERRORS[entry.status] ?? StepFailed)(entry);
}
