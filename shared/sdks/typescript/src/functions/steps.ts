// Calls of steps, closures, methods and handlers.

import { randomUUID } from "node:crypto";
import { copy, Snapshot } from "../codec.js";
import { Permanent } from "../errors.js";
import { callOptions } from "../floor.js";
import type { Handler, HandlerReference, ResultOf } from "../handler.js";
import { type CallArguments, STEP_FIELDS } from "../plan.js";
import { encodePlain, packExact } from "../values/pack.js";
import { unpack } from "../values/unpack.js";
import { Attempt } from "../worker/attempt.js";
import { MemoryBackend } from "../worker/memory-backend.js";
import { stepHandler } from "./bodies.js";
import type { CallSpec } from "./call.js";
import { activeTask, callingTask, misuse, requireTask } from "./context.js";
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
import { checkOrigin, guardOf, LOCAL_TASK, unguarded } from "./direct-calls.js";
import type { Execution } from "./execution.js";
import { BUILT_IN, durable } from "./operations.js";
import { resultOf, typedReader, underVersionOf } from "./outputs.js";
import type { Subject } from "./own-data/reach.js";
import { recordingChanges } from "./own-data/steps.js";
import { SINCE } from "./versions.js";

/** What a call needs to know of a step's definition. */
interface Callee {
  name: string;
  options?: StepOptions;
  isCleanup?: boolean;
  /** These are set for an `app.step`. */
  run?: Handler;
  registry?: Registry;
  /** Whether a task has defined it, so that its body may read that task's variables. */
  isNested?: boolean;
}

/** Calls any handler, in any language and on any queue. */
export function call<T = unknown>(
  handler: HandlerReference<T>,
  ...rest: CallArguments<T, StepOptions<ResultOf<T>> & Cancellable>
): Promise<ResultOf<T>> {
  return stepCall("call", (execution) => {
    const callee: Callee = typeof handler === "string" ? { name: handler } : handler;
    const { name, isCleanup } = callee;
    const [input = {}, overrides] = rest;
    checkOneInput(name, overrides);
    const { signal, ...options } = callOptions(name, callee.options ?? {}, overrides ?? {});
    if (isCleanup) checkCleanup(options);
    if (callee.isNested) refuseNested(name, options);
    // Another handler may be in another language, and expects nothing but its own fields.
    const isForeign = !(STEP_FIELDS in callee);
    const args = isForeign
      ? foreignInput(name, input, execution)
      : encodeInput(name, input, execution.runtime);
    const { editable, interruptible: isInterruptible } = options;
    const control = { isCleanup, isInterruptible, editable, signal };
    return { ...stepSpec(callee, options, execution), args, isForeign, ...control };
  });
}

/** Returns where and how a step runs. One of another app runs on that app's queue. */
export function stepSpec(
  callee: Callee,
  options: StepOptions,
  { definition }: Execution,
): CallSpec {
  const { name, run, registry } = callee;
  const home = registry?.queue === definition.registry.queue ? undefined : registry?.queue;
  const queue = options.queue ?? home;
  const step = { uses: name, ...stepFields(options), ...(queue && { queue }) };
  const isLocal = run && registry && !queue;
  return {
    name,
    target: name,
    step,
    isHandler: true,
    ...(isLocal && { kind: "local", body: run }),
  };
}

/** A step that a task has defined is a closure under another name. */
export function refuseNested(name: string, options: StepOptions): void {
  const guard = guardOf(options);
  if (!guard) return;
  throw misuse(
    `${name} has \`${guard}\`, so it cannot be defined inside a task. Define it when the worker ` +
      `starts, and pass its data: ${namedStep(name, guard)}`,
  );
}

/**
 * Runs a closure as a step, in this process. What it captures is not stored, so it cannot have an
 * `approval`; use `app.step` for that. If it has an `effect` that may repeat an earlier one, an
 * operator decides.
 *
 * A replay skips the closure, and restores its changes to the objects that the task has created. It
 * cannot assign to the task's variables, or use `this` in an arrow function. It needs Node.js with
 * its inspector, so Bun, Deno and `--permission` refuse it.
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
    refuseApproval("a closure", name, options);
    const registry = activeTask()?.execution.definition.registry;
    const code: Handler = (_, attempt) => closure(attempt);
    const handlerOf = (it: Handler) => stepHandler(contract, it, registry);
    if (!registry) return runDirectly({ name, options }, handlerOf(code), {}, "the closure itself");
    if ("concurrency" in options || "rate" in options) {
      throw new Permanent("runStep: a closure cannot have `concurrency` or `rate`; use app.step()");
    }
    const subject = { label: `the closure ${name}`, closure };
    return durable("runStep", () => ({
      ...inline({ name, options }, subject, code, handlerOf),
      signal,
    }));
  } catch (error) {
    return Promise.reject(error);
  }
}

/**
 * Calls a method as a step. Like a closure, it runs in its task's process, because only the task's
 * code has the instance. Its arguments are recorded, and so are its changes to that instance.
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
  const handlerOf = (it: Handler) => stepHandler({ name, output: "exact" }, it, registry);
  let args: Snapshot;
  try {
    refuseApproval("a method", name, callee.options ?? {});
    args = packExact(isSingle ? values[0] : { arguments: values }, `${name}.input`);
  } catch (error) {
    return Promise.reject(error);
  }
  const test = `object.${method.name}.function.call(object, …)`;
  if (!activeTask()) return runDirectly(callee, handlerOf(spread), args, test);
  return durable(name, () => {
    const spec = inline(callee, { label: `the method ${name}`, self: instance }, spread, handlerOf);
    return { ...spec, args, step: { ...spec.step, args } };
  });
}

/** Runs a step that was called outside a task. `test` is the code that would skip its guards. */
export async function runDirectly<T>(
  { name, options = {} }: Callee,
  run: Handler,
  input: unknown,
  test: string,
  overrides: object = {},
): Promise<T> {
  checkOneInput(name, overrides);
  callingTask(name);
  checkOrigin(name);
  const { signal: _, ...all } = callOptions<StepOptions, Cancellable>(name, options, overrides);
  stepFields(all);
  const guard = guardOf(all);
  if (guard) throw unguarded(name, guard, test);
  return runPlain(name, run, input);
}

/** Runs a step outside a task. Values are still encoded, so that their types are the same. */
export async function runPlain<T>(name: string, run: Handler, input: unknown = {}): Promise<T> {
  const attempt = new Attempt(
    new MemoryBackend({}, { task: LOCAL_TASK + randomUUID(), step: name }),
  );
  const output = await run(copy(packExact(input, `${name}.input`), "input"), attempt);
  return unpack(copy(output, "output"), "output");
}

/** An approval covers only stored data, and these run from variables or an instance. */
function refuseApproval(kind: string, name: string, { approval }: StepOptions): void {
  if (approval === undefined) return;
  throw misuse(
    `${name} is ${kind}, so it cannot have \`approval\`: an approver could not see all that it ` +
      `reads. Define a step outside the task, and pass its data: ${namedStep(name, "approval")}`,
  );
}

function namedStep(name: string, guard: string): string {
  const options = guard === "approval" ? "approval: true" : `${guard}: …`;
  return `const step = app.step("${name}", ({ cents }) => …, { ${options} }), then await step({ cents })`;
}

/** Released versions let JSON convert such an input, and their fingerprints cover the result. */
function foreignInput(name: string, input: unknown, { runtime }: Execution): Snapshot {
  const path = `${name}.input`;
  return runtime < SINCE.typedResults ? new Snapshot(input, path) : encodePlain(input, path);
}

function inline(
  { name, options = {} }: Callee,
  subject: Subject,
  code: Handler,
  handlerOf: (code: Handler) => Handler,
): CallSpec {
  const { execution } = requireTask(name);
  const read = typedReader(execution, resultOf);
  const run =
    execution.runtime < SINCE.ownData
      ? { body: underVersionOf(execution, handlerOf(code)), read }
      : recordingChanges(execution, subject, code, handlerOf, read);
  const uses = /^[A-Za-z0-9][\w.-]{0,63}$/.test(name) && !BUILT_IN.has(name) ? name : "inline";
  const step = { uses, ...stepFields(options) };
  const { editable, interruptible: isInterruptible } = options;
  return {
    name,
    target: `inline:${name}`,
    kind: "inline",
    step,
    isInterruptible,
    editable,
    ...run,
  };
}

function stepCall<T>(callee: string, spec: (execution: Execution) => CallSpec): Promise<T> {
  return durable(callee, () => {
    const { execution } = requireTask(callee);
    const call = spec(execution);
    if (call.body) call.body = underVersionOf(execution, call.body);
    return Object.assign(call, { read: typedReader(execution, resultOf) });
  });
}
