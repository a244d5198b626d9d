// Calls of steps, closures, methods and handlers.

import { randomUUID } from "node:crypto";
import { type Bound, bind } from "../approvals/binding.js";
import { copy, Snapshot } from "../codec.js";
import { Permanent } from "../errors.js";
import type { Handler, HandlerReference, ResultOf } from "../handler.js";
import { type CallArguments, mergeOptions, STEP_FIELDS } from "../plan.js";
import { packExact, packInput } from "../values/pack.js";
import { unpack } from "../values/unpack.js";
import { Attempt } from "../worker/attempt.js";
import { MemoryBackend } from "../worker/memory-backend.js";
import { stepHandler } from "./bodies.js";
import type { CallSpec } from "./call.js";
import { activeTask, callingTask, requireTask } from "./context.js";
import {
  type Cancellable,
  checkCleanup,
  checkOneInput,
  encodeInput,
  type InlineOptions,
  type OutputOption,
  type Registry,
  type Result,
  type Returns,
  type StepOptions,
  type Stored,
  splitContract,
  stepFields,
} from "./definitions.js";
import { checkDirectCall, LOCAL_TASK } from "./direct-calls.js";
import { BUILT_IN, durable } from "./operations.js";
import { resultOf } from "./outputs.js";

/** What a call needs to know of a step's definition. */
interface Callee {
  name: string;
  options?: StepOptions;
  isCleanup?: boolean;
}

/** Calls any handler, in any language and on any queue. */
export function call<T = unknown>(
  handler: HandlerReference<T>,
  ...rest: CallArguments<T, StepOptions<ResultOf<T>> & Cancellable>
): Promise<ResultOf<T>> {
  return stepCall("call", (runtime) => {
    const callee: Callee = typeof handler === "string" ? { name: handler } : handler;
    const { name, isCleanup } = callee;
    const [input = {}, overrides] = rest;
    checkOneInput(name, overrides);
    const { signal, ...options } = mergeOptions(callee.options ?? {}, overrides ?? {});
    if (isCleanup) checkCleanup(options);
    const step = { uses: name, ...stepFields(options) };
    // Another handler may be in another language, and expects nothing but its own fields.
    const isForeign = !(STEP_FIELDS in callee);
    const args = isForeign
      ? new Snapshot(input, `${name}.input`)
      : encodeInput(name, input, runtime);
    const control = { isCleanup, isInterruptible: options.interruptible, signal };
    return { name, target: name, args, step, isHandler: true, isForeign, ...control };
  });
}

/**
 * Runs a closure as a step, in this process. Replay skips the closure, so return its result rather
 * than assigning it. An approval shows and covers the values that the closure captures, and is
 * requested again if they or its code change.
 */
export function runStep<Output extends Returns<Out>, Out extends OutputOption = undefined>(
  name: string,
  closure: (attempt: Attempt) => Output,
  all: InlineOptions<Result<NoInfer<Stored<Output, Out>>>> & Cancellable & { output?: Out } = {},
): Promise<Result<Stored<Output, Out>>> {
  try {
    if (typeof closure !== "function" || "queue" in all || "input" in all) {
      throw new Permanent(
        "runStep: expected a name, a closure and options without `queue` or `input`",
      );
    }
    const { contract, rest } = splitContract(name, all);
    const { signal, ...options } = rest;
    const registry = activeTask()?.execution.definition.registry;
    const body = stepHandler(contract, (_, attempt) => closure(attempt), registry);
    if (!registry) return runDirectly({ name, options }, body, {});
    if ("concurrency" in options || "rate" in options) {
      throw new Permanent("runStep: a closure cannot have `concurrency` or `rate`; use app.step()");
    }
    const spec = { ...inline({ name, options }, body, { closure }), closure, signal };
    return stepCall("runStep", () => spec);
  } catch (error) {
    return Promise.reject(error);
  }
}

/**
 * Calls a method as a step. Like a closure, it runs in its task's process, because only the task's
 * code has the instance. Its arguments are recorded, so approvers can see and change them.
 */
export function callMethod(
  callee: Callee,
  method: (...values: unknown[]) => unknown,
  instance: unknown,
  values: unknown[],
  registry: Registry,
): Promise<unknown> {
  const { name } = callee;
  const isSingle = values.length === 1;
  const spread = (input: { arguments: unknown[] }) =>
    method.apply(instance, isSingle ? [input] : input.arguments);
  const body = stepHandler({ name, output: "exact" }, spread, registry);
  let args: Snapshot;
  try {
    args = packExact(isSingle ? values[0] : { arguments: values }, `${name}.input`);
  } catch (error) {
    return Promise.reject(error);
  }
  if (!activeTask()) return runDirectly(callee, body, args);
  return stepCall(name, () => {
    const spec = inline(callee, body, { closure: method, instance, args: values });
    return { ...spec, args, step: { ...spec.step, args } };
  });
}

/** Runs a step that the application has called outside a task. */
export async function runDirectly<T>(
  { name, options }: Callee,
  run: Handler,
  input: unknown,
  overrides?: object,
): Promise<T> {
  checkOneInput(name, overrides);
  callingTask(name);
  checkDirectCall("step", name, { ...options, ...overrides });
  return runPlain(name, run, input);
}

/** Runs a step outside a task. Values are still encoded, so that their types are the same. */
export async function runPlain<T>(name: string, run: Handler, input: unknown = {}): Promise<T> {
  callingTask(name);
  const attempt = new Attempt(
    new MemoryBackend({}, { task: LOCAL_TASK + randomUUID(), step: name }),
  );
  const output = await run(copy(packInput(input, `${name}.input`), "input"), attempt);
  return unpack(copy(output, "output"), "output");
}

function inline({ name, options = {} }: Callee, body: Handler, bound: Bound): CallSpec {
  const uses = /^[A-Za-z0-9][\w.-]{0,63}$/.test(name) && !BUILT_IN.has(name) ? name : "inline";
  const step = { uses, ...stepFields(options) };
  const isInterruptible = options.interruptible;
  const code = bind(step, body, bound, activeTask()?.execution.definition);
  return { name, target: `inline:${name}`, kind: "inline", step, ...code, isInterruptible };
}

function stepCall<T>(callee: string, spec: (runtime: number) => CallSpec): Promise<T> {
  return durable(callee, () =>
    Object.assign(spec(requireTask(callee).execution.runtime), { read: resultOf }),
  );
}
