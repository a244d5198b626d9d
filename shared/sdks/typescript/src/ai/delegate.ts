// Tools that run a child task, or a step that was defined with `app.step`.

import { activeAttempt, misuse } from "../functions/context.js";
import type { Result, StepFunction, TaskFunction } from "../functions/definitions.js";

/** A task or step, as a tool calls it. */
export interface Delegate {
  (input: unknown, options?: object): Promise<unknown>;
  readonly name: string;
  readonly options: { approval?: unknown; cost?: unknown };
}

const delegates = new WeakMap<object, Delegate>();

/**
 * Returns a tool's `execute` function that runs a task as a child task, or a step with its own
 * options. The call has the name of that task or step.
 *
 * @example tool({ description, inputSchema, execute: delegate(research) })
 */
export function delegate<Input, Output>(
  target: TaskFunction<Input, Output> | StepFunction<Input, Output>,
): (input: Input) => Promise<Result<Output>> {
  refuseInStep();
  if (!isDefinition(target)) {
    throw new TypeError("delegate: expected the result of app.task() or app.step()");
  }
  const run = target as unknown as Delegate;
  const execute = (input: Input) => {
    refuseInStep();
    return run(input) as Promise<Result<Output>>;
  };
  delegates.set(execute, run);
  return execute;
}

export function delegateOf(execute: object): Delegate | undefined {
  return delegates.get(execute);
}

export function isTask(target: Delegate): boolean {
  return "start" in target;
}

/** Whether a value is the result of `app.task` or `app.step`. */
export function isDefinition(value: unknown): boolean {
  return typeof value === "function" && "options" in value;
}

function refuseInStep(): void {
  const attempt = activeAttempt();
  if (!attempt) return;
  throw misuse(
    `delegate() was used inside step ${attempt.step}, but steps cannot make durable calls; write ` +
      "`execute: delegate(task)`, or give the tool the option `durable: false`",
  );
}
