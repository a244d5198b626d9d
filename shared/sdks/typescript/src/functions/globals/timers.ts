// The ways to set a timer. In task code, they all set a durable one.

import timers from "node:timers";
import promises from "node:timers/promises";
import { promisify } from "node:util";
import { nextIteration, setImmediate, setInterval } from "../../real-timers.js";
import { activeTask, type TaskScope } from "../context.js";
import { clearTimer } from "../timer.js";
import type { Replacement } from "./install.js";

/** Node.js sets a timer with a longer delay to 1 ms. */
const DELAY_MS_MAX = 2 ** 31 - 1;
const CALLBACK_OWNERS = [() => globalThis, () => timers];

export const TIMERS: Replacement[] = [
  ...CALLBACK_OWNERS.flatMap((owner): Replacement[] => [
    { owner, name: "setTimeout", wrap: setTimeoutOf },
    { owner, name: "clearTimeout", wrap: clearOf },
    { owner, name: "clearInterval", wrap: clearOf },
    // These two are not durable. They only bypass fake timers, which would never fire.
    { owner, name: "setImmediate", inTask: (_, [run, ...args]) => setImmediate(run, ...args) },
    {
      owner,
      name: "setInterval",
      inTask: ({ execution }, [run, ms, ...args]) =>
        execution.timers.noteInterval(setInterval(run, ms, ...args)),
    },
  ]),
  {
    owner: () => promises,
    name: "setImmediate",
    inTask: (_, [value]) => nextIteration().then(() => value),
  },
  { owner: () => promises, name: "setTimeout", inTask: delay },
  {
    owner: () => promises.scheduler,
    name: "wait",
    inTask: (scope, [ms, options]) => delay(scope, [ms, undefined, options]),
  },
  {
    owner: () => AbortSignal,
    name: "timeout",
    inTask({ execution }, [ms], original) {
      if (!Number.isInteger(ms) || ms < 0 || ms >= 2 ** 32) return original(ms);
      const controller = new AbortController();
      const reason = new DOMException("The operation was aborted due to timeout", "TimeoutError");
      execution.timers.set(Math.max(1, ms), () => controller.abort(reason));
      return controller.signal;
    },
  },
];

function setTimeoutOf(original: (...args: unknown[]) => unknown): typeof original {
  const replaced = (...given: unknown[]) => {
    const [scope, [callback, ms, ...args]] = [activeTask(), given];
    if (!scope || typeof callback !== "function") return original(...given);
    const timer = scope.execution.timers.set(delayOf(ms), () => callback.apply(timer.handle, args));
    return timer.handle;
  };
  // The hook of Node.js is a getter that returns the current `setTimeout` of `timers/promises`.
  const hook = (...args: [number]) => promises.setTimeout(...args);
  const fields = {
    ...Object.getOwnPropertyDescriptors(original),
    [promisify.custom]: { value: hook },
  };
  return Object.defineProperties(replaced, fields);
}

/** A library may clear a task's timer from any context. */
function clearOf(original: (...args: unknown[]) => unknown): typeof original {
  return new Proxy(original, {
    apply(target, self, [given]) {
      const handle = activeTask()?.execution.timers.handleOf(given) ?? given;
      if (!clearTimer(handle)) Reflect.apply(target, self, [given]);
    },
  });
}

function delay(
  { execution, withdrawal }: TaskScope,
  [ms, value, options]: unknown[],
): Promise<unknown> {
  const { signal: own, ref = true } = (options ?? {}) as { signal?: AbortSignal; ref?: boolean };
  const signal = own && withdrawal ? AbortSignal.any([own, withdrawal]) : (own ?? withdrawal);
  const result = execution.newResult();
  const abort = () => {
    clearTimer(timer.handle);
    const error = new Error("The operation was aborted", { cause: signal?.reason });
    result.reject(Object.assign(error, { name: "AbortError", code: "ABORT_ERR" }));
  };
  const timer = execution.timers.set(delayOf(ms), () => {
    signal?.removeEventListener("abort", abort);
    result.resolve(value);
  });
  timer.result = result;
  if (!ref) timer.handle.unref();
  if (signal?.aborted) abort();
  else signal?.addEventListener("abort", abort, { once: true });
  return result.promise;
}

function delayOf(given: unknown): number {
  const ms = Number(given);
  return ms >= 1 && ms <= DELAY_MS_MAX ? Math.ceil(ms) : 1;
}
