// Tracks whether code runs in a task, in a step or in neither.

import { AsyncLocalStorage, createHook } from "node:async_hooks";
import { Permanent } from "../errors.js";
import type { Handler } from "../handler.js";
import type { Attempt } from "../worker/attempt.js";
import type { Execution } from "./execution.js";

/** How long I/O that a task starts outside a step is assumed to take. */
const IO_MS = 1000;
/** A longer timer is taken for a timeout, rather than for something that the task awaits. */
const TIMER_MS_MAX = 5000;
const TIMER_MARGIN_MS = 20;
/** Resources that do not make code wait for a later turn of the event loop. */
const INSTANT = new Set(["TickObject", "Microtask", "RANDOMBYTESREQUEST"]);

export interface TaskScope {
  execution: Execution;
  /** The enclosing named scopes, each followed by a dot. */
  prefix: string;
}

const contexts = new AsyncLocalStorage<TaskScope | { attempt: Attempt } | undefined>();

// Nothing would wake a function that was suspended while one of its branches awaited a timer or
// I/O. Noticing such work lets all other functions suspend without delay.
const nonDurableWork = createHook({
  init(_id, type, _trigger, resource: { _idleTimeout?: number }) {
    if (type === "PROMISE" || INSTANT.has(type)) return;
    const context = contexts.getStore();
    if (!context || "attempt" in context) return;
    const ms = type === "Immediate" ? 0 : (resource._idleTimeout ?? IO_MS);
    if (ms <= TIMER_MS_MAX) context.execution.expectActivity(ms + TIMER_MARGIN_MS);
  },
});

export function runInTask<T>(scope: TaskScope, run: () => T): T {
  nonDurableWork.enable();
  return contexts.run(scope, run);
}

export function runOutsideTask<T>(run: () => T): T {
  return contexts.run(undefined, run);
}

/** Wraps the body of a step, so that `currentAttempt` works in it and nested calls are detected. */
export function asStep<Input, Output>(body: Handler<Input, Output>): Handler<Input, Output> {
  return (input, attempt) => contexts.run({ attempt }, body, input, attempt);
}

/** Returns the attempt of the step that is running. Throws outside a step. */
export function currentAttempt(): Attempt {
  const attempt = activeAttempt();
  if (attempt) return attempt;
  throw new Permanent("currentAttempt() is only available in a step; move this code into one");
}

/** Returns the attempt of the step that is running, if any. */
export function activeAttempt(): Attempt | undefined {
  const context = contexts.getStore();
  return context && "attempt" in context ? context.attempt : undefined;
}

/** Returns the scope of the task whose own code is running, if any. */
export function activeTask(): TaskScope | undefined {
  const context = contexts.getStore();
  return context && "execution" in context ? context : undefined;
}

/** Like `activeTask`, but throws in a step, where the call would silently lose its guarantees. */
export function callingTask(callee: string): TaskScope | undefined {
  const context = contexts.getStore();
  if (!context || "execution" in context) return context;
  throw new Permanent(
    `${callee}() was called inside step ${context.attempt.step}, but steps cannot make durable ` +
      "calls; call it from the task, or move shared code into a plain function",
  );
}

export function requireTask(callee: string): TaskScope {
  const scope = callingTask(callee);
  if (scope) return scope;
  throw new Permanent(
    `${callee}() is only available in a running task; use task.start(), or runTask() from ` +
      "standfast/testing",
  );
}
