// Takes the driver's place in a suspended function, so that the cache retains no finished attempt.

import { SYSTEM_CLOCK } from "../worker/clock.js";
import { runOutsideTask } from "./context.js";
import type { Runner } from "./execution.js";

const LAGS_MAX = 1000;

/** By task ID, how long its code has needed to continue after a suspension that had evicted it. */
export const lags = new Map<string, number>();

export class Suspension implements Runner {
  constructor(
    private readonly task: string,
    /** When the code last made progress, by the system clock. */
    private readonly idleSince: number,
    private wake: (() => void) | undefined,
    readonly clock = SYSTEM_CLOCK.now,
  ) {}

  onStirred(isDiscarded: boolean): void {
    const { wake } = this;
    if (!wake) return;
    this.wake = undefined;
    runOutsideTask(() => {
      // A replay has to start that wait again, so it must not suspend as early.
      if (isDiscarded) lags.set(this.task, SYSTEM_CLOCK.now() - this.idleSince);
      if (lags.size > LAGS_MAX) lags.delete(lags.keys().next().value as string);
      wake();
    });
  }
}
