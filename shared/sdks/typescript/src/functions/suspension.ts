// Takes the driver's place in a suspended function, so that the cache retains no finished attempt.

import { performance } from "node:perf_hooks";
import { runOutsideTask } from "./context.js";
import type { TaskDefinition } from "./definitions.js";
import type { Runner } from "./execution.js";

/** By task, how long its code has needed to continue after a suspension that had evicted it. */
export const lags = new WeakMap<TaskDefinition, number>();

export class Suspension implements Runner {
  constructor(
    private readonly definition: TaskDefinition,
    /** When the code last made progress, by `performance.now()`. */
    private readonly idleSince: number,
    private wake: (() => void) | undefined,
    readonly clock = () => performance.now(),
  ) {}

  onStirred(isDiscarded: boolean): void {
    const { wake } = this;
    if (!wake) return;
    this.wake = undefined;
    // A replay has to start that wait again, so it must not suspend as early.
    if (isDiscarded) lags.set(this.definition, performance.now() - this.idleSince);
    runOutsideTask(wake);
  }
}
