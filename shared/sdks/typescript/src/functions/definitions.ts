// The types of tasks and steps, and the conversion of their options to plan fields.

import type { StartingTask } from "../client/handle.js";
import type { KeptSignalOptions, Key } from "../client/messages.js";
import { type Decoded, type Exact, Snapshot } from "../codec.js";
import type { ConversationSettings } from "../conversations/definition.js";
import { EncodingError, Permanent } from "../errors.js";
import { callOptions, effectOf } from "../floor.js";
import { type RootFlow, type ScheduleOptions, STEP_FLOW, type StepFlow } from "../flow.js";
import type { Handler, HandlerDefinition } from "../handler.js";
import { checkOptions } from "../options.js";
import {
  ANNOUNCED,
  expand,
  type FunctionPlan,
  fieldOf,
  PLAN_OPTIONS,
  type PlanOptions,
  STEP_FIELDS,
  STEP_OPTIONS,
  type StartOptions,
  type StepFieldOptions,
} from "../plan.js";
import { declareDefaults } from "../values/defaults.js";
import { messageParameters, parametersOf } from "../values/json-schema.js";
import { packBuiltIn, packExact } from "../values/pack.js";
import {
  checkSchema,
  isSchema,
  type Schema,
  type SchemaInput,
  type SchemaOutput,
} from "../values/schema.js";
import type { Sensitive } from "../values/sensitive.js";
import type { Middleware } from "./middleware.js";
import { RUNTIME } from "./protocol.js";
import { SINCE } from "./versions.js";

/**
 * The options of a task. Values are written as in a plan; durations look like `30s`.
 *
 * The server evaluates the `${{ … }}` templates in keys, so write them in quotes, not backticks.
 *
 * `singleton`, `debounce` and `start` also apply when another task starts this one with `start`. A
 * child task competes for its singleton key too, but starts at once. In both cases, a skipped
 * singleton throws `CallError`, and `fairness` does not apply. Passing an option that cannot apply
 * throws `Permanent`.
 */
export type TaskOptions = PlanOptions &
  StepFlow &
  Pick<StepFieldOptions, "queue" | "retry" | "timeout" | "approval" | "sensitive">;

/** The conditions for a task's result. Set `check`, `review` or both. */
export interface AcceptanceOptions<Output = never> {
  /** A step that receives `{ result }`. It returns nothing or `true`, or else feedback or `false`. */
  check?: HandlerDefinition<{ result: Output }> & { readonly options?: StepOptions };
  /** Asks a reviewer once the check has passed. An object has the form of `approval`. */
  review?: boolean | Record<string, unknown>;
  /** The task is blocked after this many rejections. The default is 3. */
  rounds?: number;
}

export interface TaskDefinitionOptions<Output = never> extends TaskOptions {
  /** Lets the task complete only with an accepted result. See `propose`. */
  acceptance?: AcceptanceOptions<Output>;
  /**
   * A cron expression, or all options of a schedule. Each worker creates or updates the schedule
   * `TASK`, or `APP.TASK` in a named app. Deploying the app without this option deletes it.
   */
  cron?: string | ScheduleOptions;
  /** Keeps each run on the build that has started it, even if another could replay it. */
  pinned?: boolean;
}

/** The options of a child task. */
export type ChildOptions = Omit<TaskOptions, Exclude<keyof RootFlow, "singleton">>;

/**
 * These add to the options of the task's definition. One that would weaken its `approval`,
 * `approvers`, `lease`, `concurrency` or `rate` throws `Permanent`.
 */
export type TaskStartOptions = TaskOptions & Pick<StartOptions, "key" | "waitForHandlers">;

/** The options of the signal, and those of the task if it has to be started. */
export type StartOrSignalOptions<Input = object> = KeptSignalOptions &
  Omit<TaskStartOptions, "singleton"> & { input?: Input };

/**
 * The options of a step. Without `queue`, it runs in the process of its task.
 *
 * A definition's `queue`, `approval`, `effect`, `once`, `undo`, `workspace`, `sensitive`,
 * `concurrency`, `rate` and `priority` also apply when a plan or a client uses the step by name.
 */
export interface StepOptions<Output = never> extends StepFieldOptions {
  /** A step that reverses this step's `effect`. It receives `{ result }`. */
  undo?: HandlerDefinition<{ result: Output }> & { readonly options?: StepOptions };
  /** Throws `StepFailed` when retries are exhausted, instead of waiting for an operator. */
  throwOnFailure?: boolean;
  /** Stops the running step when its caller cancels it. A step with an `effect` still finishes. */
  interruptible?: boolean;
  /**
   * The fields of the input that a deployment may change, such as `["prompt"]`. A call that an open
   * task has already made keeps its old input and result. Any other change needs the old build. A
   * step with an `effect` or `approval` has none.
   */
  editable?: readonly string[];
}

export interface StepDefinitionOptions<Output = never> extends StepOptions<Output> {
  /** Lets the step run from `finally` or `catch` after its task was cancelled or has failed. */
  cleanup?: boolean;
}

/** The options of a closure or method. It has no stored request, so it cannot be approved. */
export type InlineOptions<Output = never> = Omit<
  StepOptions<Output>,
  "queue" | "concurrency" | "rate" | "approval"
>;

export type OutputOption = Schema | "exact" | "json" | undefined;

/**
 * How the input and result of a step or task are checked and stored.
 *
 * A value arrives with its type, or throws `EncodingError` with its path. `Date`, the `Temporal`
 * types, `Map`, `Set`, `bigint`, `URL`, `Buffer` and typed arrays are built in. Other classes need
 * `registerCodec`. See [Values in TypeScript](typescript-values.md).
 */
export interface ValueOptions<In extends Schema | undefined, Out extends OutputOption> {
  /**
   * Validates and converts the input before the body runs. Invalid input is not retried.
   *
   * An approval shows and covers its defaults, so an approved call must pass any that vary. A
   * default in the body's parameters is code, which no approval covers.
   */
  input?: In;
  /**
   * By default the result keeps its types, but `undefined` alone arrives as `null`, and `-0` as `0`.
   * `"exact"` keeps those too. A schema also validates and converts the result. `"json"` converts it
   * to plain JSON; see `Decoded`.
   */
  output?: Out;
}

/** Limits the names in `sensitive` to the fields of `Values`. */
export interface SensitiveOption<Values> {
  sensitive?: NoInfer<Sensitive<Values>>;
}

/** What a body may return. */
export type Returns<Out> = Out extends Schema
  ? SchemaInput<Out> | PromiseLike<SchemaInput<Out>>
  : unknown;

/** What is stored of a body's `Output`. */
export type Stored<Output, Out> = Out extends Schema
  ? Exact<SchemaOutput<Out>>
  : Out extends "exact"
    ? Exact<Awaited<Output>>
    : Out extends "json"
      ? Exact<Decoded<Awaited<Output>>>
      : Output;

/** How the values of a step or task are checked and stored. */
export interface Contract {
  readonly name: string;
  readonly input?: Schema | undefined;
  readonly output?: OutputOption;
  /** The application's own function. */
  readonly body?: (...args: never) => unknown;
}

export interface Cancellable {
  /**
   * Cancels the call, which then throws `CallCancelled`. If its step is already running, the call
   * waits for it and returns its result, unless the step is `interruptible`. To limit how long a
   * step runs, use its `timeout`.
   */
  signal?: AbortSignal | undefined;
}

/** The second argument of a task. */
export interface TaskContext {
  /** The task's ID. A fork has another ID, so do not pass it to a step; use `attempt.task`. */
  readonly id: string;
  /** Aborted on cancellation or timeout, for work outside steps. Suspension does not abort it. */
  readonly signal: AbortSignal;
}

export type TaskBody<Input, Output> = (input: Input, context: TaskContext) => Output;

/** @internal What a worker needs to run a task. */
export interface TaskDefinition<Input = never, Output = unknown> {
  readonly name: string;
  readonly options: TaskOptions;
  readonly schedule?: ScheduleOptions | undefined;
  readonly isPinned?: boolean;
  /** Set if it runs the turns of a conversation. */
  readonly conversation?: ConversationSettings;
  readonly contract?: Contract;
  readonly body: TaskBody<Input, Output>;
  /** The steps and tasks of its app, by name. */
  readonly registry: Registry;
}

export interface StepDefinition extends HandlerDefinition {
  readonly options: StepOptions;
  /** Returns a handler that runs another body with this step's schemas and middleware. */
  readonly handlerFor: (body: Handler) => Handler;
}

export interface Registry {
  /** The queue of the app, if it has a name or a `queue`. */
  readonly queue?: string | undefined;
  readonly steps: Map<string, StepDefinition>;
  readonly tasks: Map<string, TaskDefinition>;
  /** The names of the steps with `cleanup: true`. */
  readonly cleanup: string[];
  readonly middleware: Middleware[];
}

/** The value that a caller receives from a body that returns `Output`. */
export type Result<Output> = Received<Awaited<Output>>;

type Received<T> = unknown extends T
  ? T
  : T extends Exact<infer Value>
    ? Value
    : T extends NonNullable<unknown>
      ? T
      : null;

/** The input is optional unless the body requires one. */
export type Arguments<Input, Options> = undefined extends Input
  ? [input?: Input, options?: Options]
  : [input: Input, options?: Options];

/**
 * A step. It is a durable call inside a task. Elsewhere it is a plain function, unless it has
 * `approval`, `effect`, `concurrency` or `rate`: then it throws. A step cannot call another step.
 *
 * A call can add options: `refund(request, { approval: { expires: "1h" } })`. One that would weaken
 * the definition throws `Permanent`.
 *
 * Without `queue`, it always runs in its task's process and sees the caller's `AsyncLocalStorage`
 * values. With one, it runs on any worker of that queue and never sees them. A task runs 16 steps at
 * once, and a worker's tasks share as many more as its `concurrency`.
 */
export interface StepFunction<Input, Output> extends HandlerDefinition<Input, Output> {
  (...args: Arguments<Input, StepOptions<Result<Output>> & Cancellable>): Promise<Result<Output>>;
  readonly options: StepOptions;
  /** Runs the body with its schemas but without its options, for a test. It throws in a task. */
  function(...args: Arguments<Input, never>): Promise<Result<Output>>;
}

/**
 * A durable function. Calling it inside a task runs a child task. Elsewhere, use `start`.
 *
 * An uncaught `CallError` is not retried, and other errors follow the task's `retry`.
 *
 * **Concurrency.** Promises keep their plain meaning, and replay in any nesting. A call is known by
 * its name, arguments and order. If it follows I/O or a limiter that tasks share, its order may vary,
 * so the task fails if it has made an identical call before. Use `scope` to tell them apart.
 *
 * **Races.** `race` and `timeout` withdraw everything that their losers wait for. `Promise.race` and
 * `Promise.any` see only a call that is itself a member, also through `.then()`. If it loses, its
 * signal goes to the next wait. If it has an `approval` or `effect`, asks for input or calls a
 * handler by name, and has not started, it is withdrawn, and made again if you await it later. Other
 * losers keep running, as in plain JavaScript, including every async function.
 *
 * ```ts
 * await timeout("1h", () => checkout(order)); // or throws Expired
 * await refund(request, { signal: AbortSignal.timeout(3_600_000) }); // or throws CallCancelled
 * ```
 *
 * **Returning.** The task fails if it returns while a branch awaits anything but a signal, unless
 * that branch was cancelled or has lost a race. It also fails if it leaves a rejection unhandled.
 *
 * **Time and randomness.** `Date`, `Temporal.Now` and `performance.now` read the time of the last
 * result or timer. `Math.random`, `randomUUID`, `randomBytes` and `randomInt` repeat their values on
 * replay. `getRandomValues` and `randomFill` are refused. Steps see the real ones.
 *
 * **Timers.** `AbortSignal.timeout`, `setTimeout` and `node:timers/promises` are durable in a task's
 * code, but `setInterval` and timers with `unref()` are not. A timer that is pending when the task is
 * suspended becomes a step, `timer.…`. If the worker dies before that, the timer starts again. Timers
 * that fire in the process cost one recorded value per result. A changed duration is a mismatch.
 *
 * **Shared limiters.** Tasks can share a limiter that keeps each caller's async context, such as
 * async-mutex, p-limit 5, p-queue 10 or newer. With any other queue, wrap the callback in
 * `AsyncLocalStorage.bind()`. If a task waits for over a second for anything but its calls, the
 * suspended code of other tasks may be unwound with `AttemptEnded` to free its permits, and is
 * replayed when it resumes. For a limit that holds across workers and retries, use
 * `concurrency`.
 *
 * **Cancellation.** When the task is cancelled, fails or passes its deadline, pending calls throw
 * `TaskCancelled`, and its `signal` is aborted. A pending `setTimeout` fires early, and the next call
 * throws. Inside `new Promise`, pass rejections on, or your `finally` block is never reached.
 */
export interface TaskFunction<Input, Output> extends TaskDefinition<Input, Output> {
  (...args: Arguments<Input, ChildOptions & Cancellable>): Promise<Result<Output>>;
  /** Runs the body as a plain function, for a test. Its guarded steps need `runTask` instead. */
  function(...args: Arguments<Input, never>): Promise<Result<Output>>;
  /**
   * Starts the task, even if no worker is online yet. Inside another task, this starts a detached
   * task exactly once. There it takes no `key`, and you can use the handle's methods only in a
   * step.
   */
  start(...args: Arguments<Input, TaskStartOptions>): StartingTask<Result<Output>>;
  /**
   * Signals the open task that has `key`, after starting one with `input` if there is none. The task
   * receives the payload from `waitForSignal(name)`.
   *
   * In a task, call it from a step.
   */
  startOrSignal(
    key: Key,
    name: string,
    ...rest: undefined extends Input
      ? [payload?: unknown, options?: StartOrSignalOptions<Input>]
      : [payload: unknown, options: StartOrSignalOptions<Input> & { input: Input }]
  ): StartingTask<Result<Output>>;
}

export const TASK_OPTIONS = [
  "queue",
  "retry",
  "timeout",
  "approval",
  "sensitive",
  ...STEP_FLOW,
  ...PLAN_OPTIONS,
];
export const CALL_OPTIONS = [...STEP_OPTIONS, "throwOnFailure", "interruptible", "editable"];
const SCHEDULE_OPTIONS = ["cron", "every", "timezone", "overlap", "catch_up", "jitter", "input"];

const VALUE_OPTIONS = ["input", "output"];

/** Separates the options about values from the others. */
export function splitContract<Options extends ValueOptions<Schema | undefined, OutputOption>>(
  name: string,
  all: Options,
): { contract: Contract; rest: Omit<Options, "input" | "output"> } {
  const { input, output, ...rest } = all;
  checkSchema("input", input);
  if (output !== undefined && output !== "exact" && output !== "json" && !isSchema(output)) {
    throw new TypeError('output: expected a Standard Schema, "exact" or "json"');
  }
  return { contract: { name, input, output }, rest };
}

/** Separates a task's schedule and pinning from the options of its runs. */
export function splitSchedule(
  all: TaskDefinitionOptions,
  { queue }: Registry,
): Pick<TaskDefinition, "options" | "schedule" | "isPinned"> {
  checkOptions(all, [...TASK_OPTIONS, ...VALUE_OPTIONS, "cron", "acceptance", "pinned"]);
  const { cron, acceptance: _, pinned = false, ...options } = all;
  if (typeof pinned !== "boolean") throw new TypeError("pinned: expected true or false");
  const schedule = typeof cron === "string" ? { cron } : cron;
  if (schedule !== undefined) checkOptions(schedule, SCHEDULE_OPTIONS);
  if (queue) options.queue ??= queue;
  expandAll(options); // Throws now instead of at the first start.
  return { options, schedule, isPinned: pinned };
}

export function taskFields(options: TaskOptions): Record<string, unknown> {
  checkOptions(options, TASK_OPTIONS);
  return expandAll(options);
}

/** Returns the options of a task that its worker announces. */
export function taskDefaults({ options, contract, conversation }: TaskDefinition): object {
  if (conversation) {
    const { fields, message } = conversation;
    return { ...taskFields(options), ...fields, parameters: message && messageParameters(message) };
  }
  return { ...taskFields(options), ...inputFields(contract) };
}

/** Separates the options that only a step's definition can have from those of its calls. */
export function splitCleanup(all: StepDefinitionOptions): {
  options: StepOptions;
  isCleanup: boolean;
} {
  checkOptions(all, [...CALL_OPTIONS, ...VALUE_OPTIONS, "cleanup"]);
  const { cleanup = false, ...options } = all;
  checkFlag("cleanup", cleanup);
  if (cleanup) checkCleanup(options);
  if (options.editable?.length && (options.approval || effectOf(options) !== "none")) {
    throw new TypeError(
      "editable: a step with an `effect` or `approval` cannot have it; guard a change to its " +
        "input with patched()",
    );
  }
  return { options, isCleanup: cleanup };
}

export function checkCleanup({ approval, undo }: StepOptions): void {
  if (!approval && !undo) return;
  throw new TypeError(
    `a cleanup step cannot have \`${approval ? "approval" : "undo"}\`, because it runs after its ` +
      "task has ended; use a separate step for the cleanup",
  );
}

function checkFlag(name: string, value: unknown): void {
  if (typeof value !== "boolean") throw new TypeError(`${name}: expected true or false`);
}

export function stepFields(options: StepOptions): Record<string, unknown> {
  if (options && "cleanup" in options) {
    throw new TypeError(
      "cleanup: only a definition can have it; use app.step(name, body, options)",
    );
  }
  checkOptions(options, CALL_OPTIONS);
  const { undo, throwOnFailure, interruptible = false, editable = [], ...rest } = options;
  checkFlag("interruptible", interruptible);
  if (!Array.isArray(editable) || editable.some((name) => typeof name !== "string")) {
    throw new TypeError('editable: expected an array such as ["prompt"]');
  }
  const fields = expandAll(rest);
  if (options.once) fields.effect ??= { class: "irreversible" };
  if (throwOnFailure) fields.on_failure = "continue";
  if (!undo) return fields;
  if (typeof undo.run !== "function")
    throw new TypeError("undo: expected the result of app.step()");
  if (!fields.effect && !options.approval)
    throw new TypeError('undo: also set `effect`, such as "irreversible"');
  const { queue, retry, timeout, effect } = undo.options ?? {};
  const input = { result: `\${{ effect.receipt }}` };
  fields.undo = { uses: undo.name, with: input, ...expandAll({ queue, retry, timeout, effect }) };
  return fields;
}

/** Returns the fields of an `app.step` that the server applies to every use of its handler. */
export function stepDefaults(
  step: HandlerDefinition & { [STEP_FIELDS]?: object; options?: StepOptions; contract?: Contract },
): object {
  // The queue of its app applies only outside a task.
  const fields = Object.entries({ ...step[STEP_FIELDS], queue: step.options?.queue });
  const isSet = (value: unknown) => value || value === 0;
  const announced = fields.filter(([name, value]) => isSet(value) && ANNOUNCED.includes(name));
  return { ...Object.fromEntries(announced), ...inputFields(step.contract) };
}

/** Describes an input, so that the server can check it and an approval can cover its defaults. */
function inputFields({ input }: Partial<Contract> = {}): object {
  const parameters = input && parametersOf(input);
  return { ...(parameters && { parameters }), ...declareDefaults(input) };
}

/** Rejects a second input in the place of a call's options. */
export function checkOneInput(name: string, options: unknown = {}): void {
  if (typeof options === "object" && !Array.isArray(options)) return;
  throw new Permanent(
    `${name}() takes one input, followed by an optional object of options; ` +
      `pass several values as one object: ${name}({ a, b })`,
  );
}

/** Whether a handler is an `app.task` that has options. */
export function hasTaskOptions(handler: unknown): handler is TaskDefinition {
  const { body, options = {} } = (handler ?? {}) as Partial<TaskDefinition>;
  return body !== undefined && Object.keys(options).length > 0;
}

/** Returns the plan that starts a function. */
export function functionPlan(
  task: string | TaskDefinition,
  input: unknown = {},
  options: TaskStartOptions,
): FunctionPlan {
  if (typeof task !== "string") {
    const all = callOptions(task.name, { waitForHandlers: true, ...task.options }, options);
    return functionPlan(task.name, input, all);
  }
  checkOptions(options, ["key", "waitForHandlers", ...TASK_OPTIONS]);
  const { key: _, waitForHandlers: wait_for_handlers, ...rest } = options;
  return { function: task, input: taskInput(task, input), wait_for_handlers, ...expandAll(rest) };
}

/** Encodes the input of a step or task, as the fingerprints of a replay version cover it. */
export function encodeInput(name: string, input: unknown, runtime: number): Snapshot {
  if (runtime < SINCE.typedValues) return new Snapshot(input, `${name}.input`);
  return (runtime < SINCE.typedResults ? packBuiltIn : packExact)(input, `${name}.input`);
}

export function taskInput(name: string, input: unknown = {}, runtime = RUNTIME): Snapshot {
  const snapshot = encodeInput(name, input, runtime);
  if (/^\{(?!"\$value":[^{].*"\$types":)/.test(snapshot.json)) return snapshot;
  throw new EncodingError(
    `${name}.input`,
    "a task's input must be an object, such as { order: 17 }",
  );
}

function expandAll(options: object): Record<string, unknown> {
  const fields: Record<string, unknown> = {};
  for (const [name, value] of Object.entries(options)) fields[fieldOf(name)] = expand(name, value);
  return fields;
}
