// Calls of steps, closures and handlers.

import { randomUUID } from "node:crypto";
import { copy, Snapshot } from "../codec.js";
import { Permanent } from "../errors.js";
import type { Handler, HandlerReference, ResultOf } from "../handler.js";
import type { CallArguments } from "../plan.js";
import { Attempt } from "../worker/attempt.js";
import { MemoryBackend } from "../worker/memory-backend.js";
import type { CallSpec } from "./call.js";
import { activeTask, asStep, callingTask, requireTask } from "./context.js";
import {
  type Cancellable,
  checkCleanup,
  checkOneInput,
  type Result,
  type StepOptions,
  stepFields,
} from "./definitions.js";
import { BUILT_IN } from "./operations.js";

/** Calls any handler, in any language and on any queue. */
export function call<T = unknown>(
  handler: HandlerReference<T>,
  ...rest: CallArguments<T, StepOptions<ResultOf<T>> & Cancellable>
): Promise<ResultOf<T>> {
  return durable("call", () => {
    const {
      name,
      options: defaults,
      isCleanup,
    }: { name: string; options?: StepOptions; isCleanup?: boolean } = typeof handler === "string"
      ? { name: handler }
      : handler;
    const [input = {}, overrides] = rest;
    checkOneInput(name, overrides);
    const { signal, ...options } = { ...defaults, ...overrides };
    const step = { uses: name, ...stepFields(options) };
    const args = new Snapshot(input, `${name}.input`);
    if (isCleanup) checkCleanup(options);
    const isInterruptible = options.interruptible;
    return { name, target: name, args, step, isHandler: true, isCleanup, isInterruptible, signal };
  });
}

/**
 * Runs a closure as a step, in this process. Replay skips the closure, so return its result rather
 * than assigning it. Captured variables are not recorded, and approvers cannot see them.
 */
export function runStep<Output>(
  name: string,
  closure: (attempt: Attempt) => Output,
  options: Omit<StepOptions<Result<NoInfer<Output>>>, "queue" | "concurrency" | "rate"> &
    Cancellable = {},
): Promise<Result<Output>> {
  const body = asStep((_, attempt) => closure(attempt));
  if (!activeTask()) return runPlain(name, body, {});
  return durable("runStep", () => {
    const { signal, ...rest } = options;
    if (typeof closure !== "function" || "queue" in rest) {
      throw new Permanent("runStep: expected a name, a closure and options without `queue`");
    }
    if ("concurrency" in rest || "rate" in rest) {
      throw new Permanent("runStep: a closure cannot have `concurrency` or `rate`; use app.step()");
    }
    const uses = /^[A-Za-z0-9][\w.-]{0,63}$/.test(name) && !BUILT_IN.has(name) ? name : "inline";
    const step = { uses, ...stepFields(rest) };
    return {
      name,
      target: `inline:${name}`,
      kind: "inline",
      step,
      body,
      closure,
      isInterruptible: rest.interruptible,
      signal,
    };
  });
}

/** Runs a step outside a task. Values are still encoded, so that their types are the same. */
export async function runPlain<T>(
  name: string,
  run: Handler,
  input: unknown = {},
  options?: object,
): Promise<T> {
  checkOneInput(name, options);
  callingTask(name);
  const attempt = new Attempt(new MemoryBackend({}, { task: `local-${randomUUID()}`, step: name }));
  return copy(await run(copy(input, `${name}.input`), attempt), "output");
}

/** Not `async`, because a second promise would lose the call's own rejection handler. */
function durable<T>(callee: string, spec: () => CallSpec): Promise<T> {
  try {
    const { execution, prefix } = requireTask(callee);
    return execution.call(prefix, spec()) as Promise<T>;
  } catch (error) {
    return Promise.reject(error);
  }
}
