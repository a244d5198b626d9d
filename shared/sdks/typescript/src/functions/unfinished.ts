// Fails a task that returns while a branch of its code still has work to do.
//
// A call that has lost a race itself is known to be withdrawn. Whether a call belongs to an async
// function that has lost one shows only when it is cancelled: that function then settles.

import { CallCancelled } from "../errors.js";
import type { Call } from "./call.js";
import { misuse } from "./context.js";
import type { Execution } from "./execution.js";
import type { Result } from "./result.js";
import { SINCE } from "./versions.js";

interface Trial {
  readonly name: string;
  readonly result: Result;
  readonly settledLosers: number;
}

export class UnfinishedBranches {
  private trial: Trial | undefined;

  constructor(private readonly execution: Execution) {}

  /** Set while a call is being cancelled. The calls that its branch makes next throw it too. */
  get cancellation(): CallCancelled | undefined {
    return this.trial && new CallCancelled({ step: this.trial.name, status: "cancelled" });
  }

  /** Returns the next cancellation, if any. Call it when the code has returned and is idle. */
  review(): (() => void) | undefined {
    const { execution, trial } = this;
    const { races } = execution;
    this.trial = undefined;
    if (trial) {
      if (races.settledLosers === trial.settledLosers) return this.refuse([trial.name]);
      trial.result.loss = "race";
    }
    const left = this.leftovers();
    const [name, result] = left[0] ?? [];
    if (!name || !result) return undefined;
    if (!races.hasOtherLosers) return this.refuse(left.map(([name]) => name));
    this.trial = { name, result, settledLosers: races.settledLosers };
    return () => result.reject(this.cancellation);
  }

  refuse(names: string[]): undefined {
    const listed = names.length > 3 ? `${names[0]} and ${names.length - 1} more` : names.join(", ");
    this.execution.fail(
      misuse(
        `the task returned without awaiting ${listed}. Add \`await\`, and replace ` +
          "forEach(async …) with Promise.all(items.map(…)). If you catch an error of Promise.all, " +
          "use Promise.allSettled instead. To leave a branch behind, run it in race() or " +
          "timeout(), or start it as a task of its own with task.start(). If a shared queue made " +
          "the call for another task, pass it AsyncLocalStorage.bind(callback)",
      ),
    );
  }

  private leftovers(): [string, Result][] {
    const { calls, timers, runtime } = this.execution;
    const isStrict = runtime >= SINCE.plainRaces;
    const work = calls.all.filter((it) => isUnfinished(it) && (isStrict || waitsForOthers(it)));
    const delays = isStrict ? timers.results.filter(([, result]) => isFollowed(result)) : [];
    const all = [...work.map((it): [string, Result] => [it.id, it.result]), ...delays];
    return all.filter(([, result]) => (!result.hasLost || result.hasCodeLeft) && !result.isSettled);
  }
}

function isUnfinished({ spec, result, isCancelled, isUnwinding }: Call): boolean {
  // A value or a detached start settles at once, and a branch may be left waiting for a signal.
  const isHarmless = spec.kind === "value" || spec.step.join === "none";
  if (isCancelled || isUnwinding || isHarmless || spec.step.uses === "signal") return false;
  return spec.step.uses !== "timer" || isFollowed(result);
}

function isFollowed(timer: Result): boolean {
  return timer.isAwaited || timer.hasCodeLeft;
}

/** Whether returning cancels the call, however soon it would be ready. */
function waitsForOthers({ spec: { step } }: Call): boolean {
  return Boolean(step.approval) || step.uses === "input" || step.join === "all";
}
