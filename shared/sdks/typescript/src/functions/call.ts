// One call that a function has made.

import { decode, type Snapshot } from "../codec.js";
import { CallCancelled, Expired, Rejected, Skipped, StepFailed } from "../errors.js";
import type { Handler } from "../handler.js";
import type { Step } from "../plan.js";
import { fingerprint } from "./identity.js";
import type { CallKind, CallMessage, JournalEntry } from "./protocol.js";
import { difference, SHARED_BYTES_MIN } from "./sharing.js";

const ERRORS = {
  failed: StepFailed,
  rejected: Rejected,
  expired: Expired,
  skipped: Skipped,
  cancelled: CallCancelled,
};

export interface CallSpec {
  /** The name in the call's ID. */
  name: string;
  /** The inputs of the fingerprint. */
  target: string;
  args?: Snapshot;
  step: Partial<Step>;
  kind?: CallKind;
  /** Whether the call runs the handler `target` with `args`. */
  isHandler?: true;
  /** The closure of an inline call. */
  body?: Handler;
  /** Whether only the root function of a task may make this call. */
  needsRoot?: true;
  /** Whether cancelling the call also ends its running attempt. */
  isInterruptible?: boolean | undefined;
  /** Whether the call still runs after its task was cancelled or has failed. */
  isCleanup?: boolean | undefined;
  signal?: AbortSignal | undefined;
  /**
   * Decides whether a new call keeps `step.approval`. The call has its ID before that, and replay
   * skips the check, so the check may do I/O.
   */
  needsApproval?: (() => boolean | PromiseLike<boolean>) | undefined;
  /** Converts the entry to the call's result, or throws. */
  read?: (entry: JournalEntry) => unknown;
}

/** A delivered call with which later calls can share arguments. */
export interface Base {
  id: string;
  target: string;
  args: unknown;
  bytes: number;
}

/** Reports when the code uses it. `await` would bypass the `then` of a native promise. */
class CallPromise extends Promise<unknown> {
  static override readonly [Symbol.species] = Promise;
  onAwait: (() => void) | undefined;

  // biome-ignore lint/suspicious/noThenProperty: this is a promise
  override then<A = unknown, B = never>(
    onValue?: ((value: unknown) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.onAwait?.();
    return super.then(onValue, onError);
  }
}

export class Call {
  readonly promise: CallPromise;
  readonly fingerprint: string;
  /** Set if the arguments are worth sharing. */
  readonly base: Base | undefined;
  /** Whether the call was found on the server, rather than created by this execution. */
  isRecorded = false;

  private resolve!: (value: unknown) => void;
  private reject!: (error: unknown) => void;

  constructor(
    readonly id: string,
    readonly spec: CallSpec,
    private readonly seen: number,
    private readonly bases: readonly Base[],
    private readonly onAbort: () => void,
  ) {
    const { target, isHandler, signal } = spec;
    const { bytes } = this;
    const args = spec.args ? decode(spec.args.json) : null;
    this.fingerprint = fingerprint(target, args);
    this.base = isHandler && bytes >= SHARED_BYTES_MIN ? { id, target, args, bytes } : undefined;
    this.promise = new CallPromise((resolve, reject) => {
      this.resolve = resolve;
      this.reject = reject;
    });
    // The call may fail while the code awaits another one, or has abandoned this one.
    this.promise.catch(() => {});
    signal?.addEventListener("abort", onAbort);
  }

  get bytes(): number {
    return this.spec.args?.json.length ?? 0;
  }

  /** Returns the call as it is sent, relative to the base that saves the most. */
  message(): CallMessage {
    const { id, spec, seen, fingerprint } = this;
    const message: CallMessage = { step: { id, ...spec.step }, seen, fingerprint };
    if (spec.kind) message.kind = spec.kind;
    if (spec.isHandler) message.step.args = spec.args;
    if (!this.base) return message;
    let best = 0;
    for (const base of this.bases) {
      const { sent, shared, savedBytes } = difference(base.args, this.base.args);
      if (savedBytes <= best) continue;
      best = savedBytes;
      message.step.args = sent;
      message.base = base.id;
      message.shared = shared;
    }
    return message;
  }

  settle(entry: JournalEntry): void {
    const { signal, read = outputOf } = this.spec;
    signal?.removeEventListener("abort", this.onAbort);
    try {
      this.resolve(read(entry));
    } catch (error) {
      this.reject(error);
    }
  }
}

/** Returns the output of a successful call, or throws the matching `CallError`. */
export function outputOf(entry: JournalEntry): unknown {
  if (entry.status === "succeeded") return entry.output ?? null;
  throw new (ERRORS[entry.status] ?? StepFailed)(entry);
}
