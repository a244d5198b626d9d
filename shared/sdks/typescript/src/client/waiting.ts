// Waiting for a result with a timeout, and converting it to a value or an error.

import { ResultTimeout, TaskBlocked, TaskCancelled, TaskFailed } from "../errors.js";
import { checkOptions } from "../plan.js";
import { TIMER_MS_MAX } from "../transport/retry.js";
import type { Schemas } from "../types.js";
import { unpack } from "../values/unpack.js";

/** Limits the wait for a result. Neither option cancels the task. */
export interface ResultOptions {
  /** Throws `ResultTimeout` after this many milliseconds. By default there is no limit. */
  timeoutMs?: number | undefined;
  /** Throws the signal's reason when it is aborted. */
  signal?: AbortSignal | undefined;
}

/** One caller's wait for a result. */
export interface Waiter {
  /** The task's ID, once it is known. */
  task: string | undefined;
  isDone: boolean;
  /** Called when the wait ends for any reason. */
  cleanUp: (() => void) | undefined;
  resolve(result: Schemas["TaskResult"]): void;
  reject(error: unknown): void;
}

/** Waits until the waiter passed to `begin` is settled, times out or is aborted. */
export function waitFor(
  options: ResultOptions,
  begin: (waiter: Waiter) => void,
): Promise<Schemas["TaskResult"]> {
  return new Promise((resolve, reject) => {
    checkOptions(options, ["timeoutMs", "signal"]);
    const { timeoutMs = Infinity, signal } = options;
    if (!(timeoutMs >= 0)) throw new RangeError("timeoutMs: expected a number of at least 0");
    signal?.throwIfAborted();
    let timer: NodeJS.Timeout | undefined;
    const ending =
      <T>(settle: (value: T) => void) =>
      (value: T) => {
        if (waiter.isDone) return;
        waiter.isDone = true;
        clearTimeout(timer);
        signal?.removeEventListener("abort", abort);
        waiter.cleanUp?.();
        settle(value);
      };
    const waiter: Waiter = {
      task: undefined,
      isDone: false,
      cleanUp: undefined,
      resolve: ending(resolve),
      reject: ending(reject),
    };
    const abort = () => waiter.reject(signal?.reason);
    const expireIn = (ms: number) => {
      if (ms > TIMER_MS_MAX) timer = setTimeout(expireIn, TIMER_MS_MAX, ms - TIMER_MS_MAX);
      else timer = setTimeout(() => waiter.reject(new ResultTimeout(waiter.task, timeoutMs)), ms);
    };
    signal?.addEventListener("abort", abort);
    if (timeoutMs !== Infinity) expireIn(timeoutMs);
    begin(waiter);
  });
}

/** Returns the output of a completed task, or throws the matching `TaskError`. */
export function outputOf<T>(result: Schemas["TaskResult"]): T {
  if (result.status === "completed") return unpack(result.output ?? null, "output");
  if (result.status === "cancelled") throw new TaskCancelled(result);
  throw result.status === "blocked" ? new TaskBlocked(result) : new TaskFailed(result);
}
