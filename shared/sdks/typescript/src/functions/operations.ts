// The durable operations that a task can use besides its steps.

import { randomUUID } from "node:crypto";
import { Snapshot } from "../codec.js";
import { Permanent } from "../errors.js";
import { checkOptions } from "../options.js";
import { durationMs } from "../values/duration.js";
import { answerSchemaOf } from "../values/json-schema.js";
import { checkSchema, isSchema, type Schema, validate } from "../values/schema.js";
import type { Sensitive } from "../values/sensitive.js";
import { type CallSpec, outputOf } from "./call.js";
import { activeTask, callingTask, requireTask, runInTask, runOutsideTask } from "./context.js";
import type { Cancellable } from "./definitions.js";
import { payloadReader } from "./outputs.js";

/** Milliseconds, or a string such as `30s`, `1h30m` or `2d`. */
export type Duration = number | string;

export interface WaitOptions extends Cancellable {
  /** Throws `Expired` after this long. By default there is no limit. */
  timeout?: Duration;
  /** Who may respond, such as `user:ana` or `group:finance`. */
  by?: string | string[];
  /** The parts of the response to mask. */
  sensitive?: Sensitive;
}

/** The values of `uses` that the server interprets itself. */
export const BUILT_IN = new Set(["http", "exec", "timer", "task", "approval", "input", "signal"]);

/** The server's limit. */
const NEXT_ACTION_BYTES_MAX = 1024;

/** Waits without occupying a worker. */
export function sleep(duration: Duration, options: Cancellable = {}): Promise<void> {
  return durable("sleep", () => {
    const text = durationOf(duration);
    return timer({ for: text }, durationMs(text), options);
  });
}

/** Waits until a point in time, such as a `Temporal.Instant`, without occupying a worker. */
export function sleepUntil(
  time: Date | string | number | { readonly epochMilliseconds: number },
  options: Cancellable = {},
): Promise<void> {
  return durable("sleepUntil", () => {
    const until = new Date(Object(time).epochMilliseconds ?? time);
    return timer({ until: new Snapshot(until, "time") }, until.getTime(), options);
  });
}

/**
 * Waits for a signal and returns its payload. A signal sent to this task earlier also counts. A
 * payload that does not match `schema` is consumed, and throws `ValidationError`.
 *
 * ```ts
 * const reply = await Promise.race([waitForSignal("reply"), sleep("1d")]);
 * ```
 *
 * Racing waits receive signals in the order in which they were sent. A wait that has lost its race,
 * was aborted or has not been awaited yet leaves the signal to the next wait with that name and
 * key. So does one whose `.then()` has lost, and its callback runs only if you await it again.
 *
 * `Promise.race` cannot withdraw a wait inside an async function, so use `race` or `timeout` there.
 * To lose no signal, the task fails if it starts a wait while it still awaits an earlier one for the
 * same signal. Waits that start together, or in different scopes, are allowed.
 */
export function waitForSignal<T = unknown>(
  name: string,
  options: WaitOptions & { key?: string; schema?: Schema<unknown, T> } = {},
): Promise<T> {
  return durable("waitForSignal", () => {
    checkOptions(options, ["key", "schema", "timeout", "by", "sensitive", "signal"]);
    const { key, schema, sensitive, signal } = options;
    checkSchema("schema", schema);
    const step = {
      uses: "signal",
      with: { name, ...waitFields(options) },
      args: { key },
      sensitive,
    };
    const args = new Snapshot(key, "key");
    const read = payloadReader(schema, `${name}.payload`);
    const [target, duration] = [`signal:${name}`, timeoutOf(options)];
    return { name: `signal.${name}`, target, args, duration, step, read, signal };
  });
}

/** Asks an approver a question and returns the answer, as converted by a Standard Schema. */
export function requestInput<Input, Output>(
  question: string,
  options: WaitOptions & { schema: Schema<Input, Output>; suggested?: NoInfer<Input> },
): Promise<Output>;
/** Asks an approver a question and returns the answer, which must match the JSON `schema`. */
export function requestInput<T = unknown>(
  question: string,
  options?: WaitOptions & { schema?: object; suggested?: T },
): Promise<T>;
export function requestInput(
  question: string,
  options: WaitOptions & { schema?: object; suggested?: unknown } = {},
): Promise<unknown> {
  return durable("requestInput", () => {
    checkOptions(options, ["schema", "suggested", "timeout", "by", "sensitive", "signal"]);
    const { schema: given = {}, suggested, sensitive, signal } = options;
    const standard = isSchema(given) ? given : undefined;
    const schema = standard ? answerSchemaOf(standard) : given;
    const step = {
      uses: "input",
      with: { says: question, ...waitFields(options) },
      args: new Snapshot({ schema, suggested }, "options"),
      sensitive,
    };
    return {
      name: "input",
      target: "input",
      args: new Snapshot(question, "question"),
      duration: timeoutOf(options),
      step,
      read: reader(standard, "answer"),
      signal,
    };
  });
}

export interface CheckpointOptions {
  /** The work so far, by file name. */
  artifacts?: Record<string, string | Uint8Array>;
  /** Tells an operator what comes next. */
  nextAction?: string;
}

/**
 * Names this point in the task, as a target for a rewind or fork.
 *
 * @example await checkpoint("drafted", { artifacts: { "draft.md": text }, nextAction: "Ask legal" });
 */
export async function checkpoint(name: string, options: CheckpointOptions = {}): Promise<void> {
  checkOptions(options, ["artifacts", "nextAction"]);
  const task = callingTask("checkpoint");
  if (!task) return;
  const spec = { ...value(`checkpoint.${name}`, name), step: { args: name, checkpoint: name } };
  const files = Object.entries(options.artifacts ?? {});
  const upload: Partial<CallSpec> = {
    kind: "inline",
    // Only an attempt can upload. Every lease allows the function's own name.
    step: { uses: task.execution.definition.name, checkpoint: name },
    body: async (_, attempt) => {
      for (const [file, data] of files) await attempt.artifact(file, data);
    },
  };
  const { nextAction = "" } = options;
  const { read } = new TextEncoder().encodeInto(nextAction, new Uint8Array(NEXT_ACTION_BYTES_MAX));
  const fields = nextAction ? { next_action: nextAction.slice(0, read) } : {};
  await durable("checkpoint", () => ({ ...spec, ...(files.length > 0 && upload), fields }));
}

/**
 * Returns the current time, and the same time on replay. In a task's own code, `Date` replays too,
 * but it stands still between results.
 */
export async function now(): Promise<Date> {
  return new Date(await record("now", () => new Date().toISOString()));
}

/** Returns a random number in [0, 1), and the same number on replay. */
export function random(): Promise<number> {
  return record("random", () => Math.random());
}

/** Returns a random UUID, and the same UUID on replay. */
export function uuid(): Promise<string> {
  return record("uuid", () => randomUUID());
}

/**
 * Marks a change to a task's code. Returns false in tasks that passed this point before the change,
 * and true in all others. Repeating a name within a scope returns the same value.
 */
export function patched(name: string): boolean {
  const task = callingTask("patched");
  return task?.execution.mark(task.prefix, value(`patched.${name}`, true)) ?? true;
}

/** Prefixes the IDs of the calls in `body`, so that they do not depend on parallel branches. */
export function scope<T>(name: string, body: () => T): T {
  const task = activeTask();
  return task ? runInTask({ ...task, prefix: `${task.prefix}${name}.` }, body) : body();
}

/** Not `async`, because a second promise would lose the call's own rejection handler. */
export function durable<T>(callee: string, spec: () => CallSpec): Promise<T> {
  try {
    const { execution, prefix } = requireTask(callee);
    return execution.call(prefix, spec()) as Promise<T>;
  } catch (error) {
    return Promise.reject(error);
  }
}

function record<T>(name: string, read: () => T): Promise<T> {
  const fresh = runOutsideTask(read);
  return activeTask() ? durable(name, () => value(name, fresh)) : Promise.resolve(fresh);
}

function value(name: string, args: unknown): CallSpec {
  return { name, target: `value:${name}`, kind: "value", step: { args } };
}

function timer(fields: object, duration: number, options: Cancellable): CallSpec {
  checkOptions(options, ["signal"]);
  const read: CallSpec["read"] = (entry) => void outputOf(entry);
  return {
    name: "sleep",
    target: "timer",
    duration,
    step: { uses: "timer", with: fields },
    read,
    ...options,
  };
}

export function reader(schema: Schema | undefined, name: string): NonNullable<CallSpec["read"]> {
  return schema
    ? (entry) => runOutsideTask(() => validate(schema, outputOf(entry), name))
    : outputOf;
}

export function waitFields({ timeout, by }: WaitOptions): object {
  return { by, expires: timeout === undefined ? undefined : durationOf(timeout) };
}

export function timeoutOf({ timeout }: WaitOptions): number | undefined {
  return timeout === undefined ? undefined : durationMs(durationOf(timeout));
}

export function durationOf(duration: Duration): string {
  if (typeof duration === "string" && !duration.includes("{")) return duration;
  if (Number.isFinite(duration)) return `${Math.max(1, Math.ceil(duration as number))}ms`;
  throw new Permanent('invalid duration: expected milliseconds or a string such as "30s"');
}
