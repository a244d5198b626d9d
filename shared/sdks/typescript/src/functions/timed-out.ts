// Withdraws an approval request whose call has lost a race against a native timer.
//
// The code takes such a call for timed out, so a late approval must not run it. If the code awaits
// it again after all, the call is made again.

import type { Call, Receiver } from "./call.js";

export interface TimedOutHost {
  cancel(call: Call): void;
  /** Makes the call again, for its original receiver. */
  repeat(call: Call, receiver: Receiver): void;
}

export class TimedOutCalls {
  /** The calls that need approval and had a reader when a timer fired. */
  private exposed: Call[] = [];
  /** The withdrawn calls that may have a reader again. */
  private readonly revived = new Map<Call, Receiver>();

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
      if (receiver.node?.isWanted) return () => this.host.repeat(call, receiver);
      receiver.node?.whenRead(() => this.revived.set(call, receiver));
    }
    return undefined;
  }

  private withdraw(call: Call): void {
    const { receiver } = call;
    call.receiver = {
      reject: (error) => receiver.reject(error),
      settle: (entry) => {
        if (entry.status === "cancelled") this.revived.set(call, receiver);
        else receiver.settle(entry);
      },
    };
    this.host.cancel(call);
  }
}
