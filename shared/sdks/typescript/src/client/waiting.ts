// Waiting for a result with a timeout, and converting it to a value or an error.

import { ResultTimeout, TaskBlocked, TaskCancelled, TaskFailed } from "../errors.js";
import { checkOptions } from "../options.js";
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
export interface Waiter<Value = Schemas["TaskResult"]> {
  /** The task's ID, once it is known. */
  task: string | undefined;
  /** Replaces the task in the message of a timeout. */
  awaited?: string;
  isDone: boolean;
  /** Called when the wait ends for any reason. */
  cleanUp: (() => void) | undefined;
  resolve(result: Value): void;
  reject(error: unknown): void;
}

/** Waits until the waiter passed to `begin` is settled, times out or is aborted. */
export function waitFor<Value = Schemas["TaskResult"]>(
  options: ResultOptions,
  begin: (waiter: Waiter<Value>) => void,
): Promise<Value> {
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
    const waiter: Waiter<Value> = {
      task: undefined,
      isDone: false,
      cleanUp: undefined,
      resolve: ending(resolve),
      reject: ending(reject),
    };
    const abort = () => waiter.reject(signal?.reason);
    const expire = () => waiter.reject(new ResultTimeout(waiter.task, timeoutMs, waiter.awaited));
    const expireIn = (ms: number) => {
      if (ms > TIMER_MS_MAX) timer = setTimeout(expireIn, TIMER_MS_MAX, ms - TIMER_MS_MAX);
      else timer = setTimeout(expire, ms);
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
