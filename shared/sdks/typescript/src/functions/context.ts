// Tracks whether code runs in a task, in a step or in neither.

import { AsyncLocalStorage } from "node:async_hooks";
import { shared } from "../copies.js";
import { CallFailed, Permanent } from "../errors.js";
import type { Handler } from "../handler.js";
import { TransientSet } from "../transient.js";
import type { Attempt } from "../worker/attempt.js";
import type { Execution } from "./execution.js";

export interface TaskScope {
  execution: Execution;
  /** The enclosing named scopes, each followed by a dot. */
  prefix: string;
  /** Inside `race`, it is aborted when this branch has lost. */
  withdrawal?: AbortSignal;
}

interface StepScope {
  attempt: Attempt;
  /** Throws if the code shares the attempt with other calls, whose effect keys would collide. */
  checkAccess?: () => void;
}

/** `null` marks the code that the SDK has taken out of a task. */
const contexts = shared("contexts", () => new AsyncLocalStorage<TaskScope | StepScope | null>());

/** The functions that the workers of this process are running or have cached. */
export const executions = shared("executions", () => new TransientSet<Execution>());

/** The last `misuse` in each attempt, which its code may have caught. */
export const misuses = shared("misuses", () => new WeakMap<Attempt, Permanent>());

export function runInTask<T>(scope: TaskScope, run: () => T): T {
  return contexts.run(scope, run);
}

export function runInStep<T>(scope: StepScope, run: () => T): T {
  return contexts.run(scope, run);
}

export function runOutsideTask<T>(run: () => T): T {
  return contexts.run(null, run);
}

/** Wraps the body of a step, so that `currentAttempt` works in it and nested calls are detected. */
export function asStep<Input, Output>(body: Handler<Input, Output>): Handler<Input, Output> {
  return (input, attempt) => contexts.run({ attempt }, body, input, attempt);
}

/** Returns the attempt of the step that is running. Throws outside a step. */
export function currentAttempt(): Attempt {
  const context = contexts.getStore();
  if (context && "attempt" in context) {
    context.checkAccess?.();
    return context.attempt;
  }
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

/**
 * Returns whether the caller is a task's own code, and repeats what an earlier attempt has done.
 *
 * Use it to skip a metric, or a line of a logger such as Pino. It must not decide which calls the
 * task makes, or its result. It is false in a step and outside a task.
 */
export function isReplaying(): boolean {
  return activeTask()?.execution.isReplaying ?? false;
}

/** Returns an error that is advice for the developer, which an agent must not pass to its model. */
export function misuse(message: string): Permanent {
  const error = Object.assign(new Permanent(message), { $misuse: true });
  const attempt = activeAttempt();
  if (attempt) misuses.set(attempt, error);
  return error;
}

/** Also recognises the failure of a step or child task that has thrown such an error. */
export function isMisuse(error: unknown): boolean {
  return Object(error instanceof CallFailed ? error.data : error).$misuse === true;
}

/** Like `activeTask`, but throws in a step, where the call would silently lose its guarantees. */
export function callingTask(callee: string): TaskScope | undefined {
  const context = contexts.getStore();
  if (!context || "execution" in context) return context ?? undefined;
  throw misuse(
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

/** Whether the caller has no context at all, like the host's code or the callback of its pool. */
export function lacksContext(): boolean {
  return contexts.getStore() === undefined;
}
