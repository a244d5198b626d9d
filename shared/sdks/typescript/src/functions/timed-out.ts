// Withdraws an approval request whose call has lost a race against a native timer.
//
// The code takes such a call for timed out, so a late approval must not run it. If the code awaits
// it again after all, the call is made again.
//
// Any call with an effect may be waiting for an approval that the lease requires. The server ends
// no call that is running or whose effect is uncertain. It does end an idempotent call between its
// attempts, so that one cannot be made again: it would be sent under a new key.

import { Permanent } from "../errors.js";
import type { Call, Receiver } from "./call.js";

export interface TimedOutHost {
  cancel(call: Call): void;
  /** Makes the call again, for its original receiver. */
  repeat(call: Call, receiver: Receiver): void;
  warn(message: string): void;
}

export class TimedOutCalls {
  /** The calls that may need approval and had a reader when a timer fired. */
  private exposed: Call[] = [];
  /** The withdrawn calls that may have a reader again. */
  private readonly revived = new Map<Call, Receiver>();
  private readonly warned = new WeakSet<Call>();

  constructor(private readonly host: TimedOutHost) {}

  beforeTimer(calls: Iterable<Call>): void {
    for (const call of calls) if (call.receiver.node?.isWanted) this.exposed.push(call);
  }

  /** Returns the next change, if any. Call it when the code is idle, so that races are decided. */
  next(): (() => void) | undefined {
    const lost = this.exposed.filter(({ receiver: { node }, isCancelled }) => {
      return !isCancelled && node?.isSettled === false && !node.isWanted;
    });
    this.exposed = [];
    if (lost.length > 0) {
      return () => {
        for (const call of new Set(lost)) this.withdraw(call);
      };
    }
    for (const [call, receiver] of this.revived) {
      this.revived.delete(call);
      if (receiver.node?.isWanted) return () => this.revive(call, receiver);
      receiver.node?.whenRead(() => this.revived.set(call, receiver));
    }
    return undefined;
  }

  private revive(call: Call, receiver: Receiver): void {
    if (call.effect !== "idempotent") this.host.repeat(call, receiver);
    else {
      const message =
        `${call.id} was withdrawn when it lost a race against a timer, and making it again could ` +
        "repeat its effect; to keep a call running, race it against sleep() instead";
      receiver.reject(new Permanent(message));
    }
  }

  private withdraw(call: Call): void {
    const { receiver, spec } = call;
    if (!spec.step.approval && !call.effect) {
      // Only the server knows whether it has an effect, or could safely be made again.
      if (this.warned.has(call)) return;
      this.warned.add(call);
      this.host.warn(
        `${call.id} has lost a race against a timer, but still runs, even after a late approval. ` +
          "To withdraw it, pass its `effect` or a `signal` to call()",
      );
      return;
    }
    call.receiver = {
      reject: (error) => receiver.reject(error),
      settle: (entry) => {
        if (entry.status !== "cancelled") return receiver.settle(entry);
        this.revived.set(call, receiver);
        if (spec.step.approval) return;
        // It may only have been queued.
        this.host.warn(
          `${call.id} was withdrawn, because it was still waiting when it lost a race against a timer`,
        );
      },
    };
    // A call that has started awaits no approval, and keeps its retries.
    if (spec.step.approval || !call.hasStarted) this.host.cancel(call);
  }
}
