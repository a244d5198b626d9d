// Errors that the SDK throws, and errors that handlers throw to control retries.

import { brand } from "./copies.js";
import type { JournalEntry } from "./functions/protocol.js";
import type { Schemas } from "./types.js";
import { unpack } from "./values/unpack.js";

/** Statuses with which a proxy rejects a request for its size. A retry cannot succeed. */
const TOO_LARGE = [413, 414, 431];

/** The server could not be reached. */
export class Unreachable extends Error {
  override name = "Unreachable";
}

/**
 * The URL or token is malformed, the certificate is untrusted, or the server redirects to another
 * origin or has another protocol version. The request is not retried.
 */
export class ConfigurationError extends Unreachable {
  override name = "ConfigurationError";
}

/** The API rejected a request. */
export class ApiError extends Error {
  override name = "ApiError";
  /** A stable code such as `invalid_plan` or `not_found`. Empty if a proxy sent the response. */
  readonly type: string;
  /** The validation errors, each with a JSON Pointer. */
  readonly errors: Schemas["Fault"][];
  /** How long to wait before retrying, in milliseconds. */
  readonly retryAfterMs: number | undefined;

  constructor(
    readonly status: number,
    problem: Partial<Schemas["Problem"]>,
  ) {
    const errors = problem.errors ?? [];
    const lines = errors
      .map(({ pointer, message }) => `${pointer}: ${message}`)
      .filter((it) => !problem.detail?.includes(it));
    if (problem.type?.endsWith("/unauthorized")) {
      lines.push("pass a valid `token` or, for a client or worker, set STANDFAST_TOKEN");
    }
    super([problem.detail ?? `status ${status}`, ...lines].join("\n  "));
    this.type = problem.type?.split("/").pop() ?? "";
    this.errors = errors;
    this.retryAfterMs = problem.retry_after_ms ?? undefined;
  }

  /** Returns the most specific error for a problem. */
  static of(status: number, problem: Partial<Schemas["Problem"]>): ApiError {
    if (problem.type?.endsWith("/already_running")) return new AlreadyRunning(status, problem);
    if (problem.type?.endsWith("/queue_full")) return new QueueFull(status, problem);
    return new ApiError(status, problem);
  }

  /** Whether the error is transient, so that a retry may succeed. */
  get passes(): boolean {
    if (this.type === "") return !TOO_LARGE.includes(this.status);
    return this.status === 429 || this.status >= 500;
  }
}

/** A singleton task was not started, because an unfinished task has the same key. */
export class AlreadyRunning extends ApiError {
  override name = "AlreadyRunning";
  /** The ID of the other task. `client.task` returns its handle. */
  readonly task: string;

  constructor(status: number, problem: Partial<Schemas["Problem"]>) {
    super(status, problem);
    this.task = problem.task ?? "";
  }
}

/** A task or message was refused, because a queue or mailbox stayed full for the client's `patienceMs`. */
export class QueueFull extends ApiError {
  override name = "QueueFull";
}

/**
 * A thrown error's own fields, such as `code`.
 *
 * A field is `"[omitted]"` if it is not plain data, if it would exceed 15 KiB, or if its name
 * suggests a credential or a request, like `accessToken`, `headers` or `config`. URLs lose their
 * user and query. A secret under another name is stored, so keep secrets out of your own errors.
 */
export type ErrorData = Readonly<Record<string, unknown>>;

function dataOf(error: object | null | undefined): ErrorData {
  // `$python` holds the types that only Python can restore, and `$class` the error's own class.
  const stored = (error as { data?: ErrorData } | undefined)?.data ?? {};
  const { $python: _, $class: __, $typescript, ...data } = stored;
  // This SDK reads `$typescript`, which is none of the error's fields.
  return Object.defineProperty(unpack(data, "data"), "$typescript", { value: $typescript });
}

/** A task has no result. `stack` ends with the handler's stack trace, if there is one. */
export class TaskError extends Error {
  /** The ID of the awaited task. */
  readonly task: string;
  readonly state: Schemas["TaskState"];
  /** The failure class or hold reason, such as `permanent` or `rejected`. */
  readonly reason: string | undefined;
  /** The ID of the task in which the error occurred, which may be a child task. */
  readonly failedTask: string | undefined;
  /** The step that failed. */
  readonly step: string | undefined;
  /** The type of the handler's exception, such as `TypeError`. */
  readonly remoteType: string | undefined;
  /** The handler's stack trace. */
  readonly remoteStack: string | undefined;
  /** The type and message of the exception's cause. */
  readonly remoteCause: string | undefined;
  /** The exception's own data fields, such as `code`. */
  readonly data: ErrorData;

  constructor({ task, state, status, error }: Schemas["TaskResult"]) {
    super(`${task ? `task ${task} ` : ""}${status}${error ? `: ${messageOf(error)}` : ""}`);
    this.task = task;
    this.state = state;
    this.reason = error?.reason ?? undefined;
    this.failedTask = error?.task ?? undefined;
    this.step = error?.step ?? undefined;
    this.remoteType = error?.type ?? undefined;
    this.remoteStack = error?.stack ?? undefined;
    this.remoteCause = error?.cause ?? undefined;
    this.data = dataOf(error);
    if (this.remoteStack) this.stack += `\nRemote stack:\n${this.remoteStack}`;
    Object.defineProperty(this, "remoteStack", { enumerable: false }); // printed once
  }
}

function messageOf({ message, reason, type, stack }: Schemas["TaskError"]): string {
  if (reason !== "uncertain_effect" || !type) return message;
  // The message describes the hold. The exception's own text is only in the stack.
  const headings = stack?.match(/^[\w.<>]+( \[\w+\])?: .*/gm) ?? [];
  const raised = headings.find((line) => line.includes(type)) ?? headings[0] ?? type;
  return `${message}\n  the attempt failed with ${raised}`;
}

/** The task failed. */
export class TaskFailed extends TaskError {
  override name = "TaskFailed";
}

/** A step failed or was rejected, and the task waits for an operator to retry, skip or stop it. */
export class TaskBlocked extends TaskFailed {
  override name = "TaskBlocked";
}

/**
 * The task was cancelled. Inside a task, calls throw it once the task was cancelled or has failed.
 * Only steps with `cleanup: true` run after that.
 */
export class TaskCancelled extends TaskError {
  override name = "TaskCancelled";

  /** Returns the error that unwinds a task's own code. */
  static during(task: string, state: "cancelled" | "failed"): TaskCancelled {
    return new TaskCancelled({ task, state, status: state });
  }
}

/** The result was not available within `timeoutMs`. The task keeps running. */
export class ResultTimeout extends Error {
  override name = "ResultTimeout";

  constructor(
    /** The task's ID, or `undefined` if the submission has not been confirmed yet. */
    readonly task: string | undefined,
    timeoutMs: number,
    awaited = task ? `the result of task ${task}` : "the server to accept the task",
  ) {
    super(`timed out after ${timeoutMs} ms waiting for ${awaited}`);
  }
}

/** Throw this from a step to fail it without a retry. Other errors follow its `retry`. */
export class Permanent extends Error {
  override name = "Permanent";
}

/**
 * A value cannot be encoded as JSON. In a handler, this fails the step without a retry.
 *
 * This applies to `NaN`, infinities, integers beyond 64 bits, invalid dates, lone surrogates,
 * cycles, functions, symbols, promises and opaque objects such as a `Response`. In steps, tasks and
 * signals, it also applies to an instance whose class needs `registerCodec`. Logs, progress and
 * error messages are repaired and shortened instead.
 */
export class EncodingError extends Permanent {
  override name = "EncodingError";

  constructor(
    /** The location of the value, such as `output.items[2].price`. */
    readonly path: string,
    reason: string,
  ) {
    super(`cannot encode ${path}: ${reason}`);
  }
}

/** A value does not match its schema. In a step or task, this fails it without a retry. */
export class ValidationError extends Permanent {
  override name = "ValidationError";

  constructor(
    /** Each `path` is a location such as `refund.input.items[2].price`. */
    readonly issues: readonly { readonly path: string; readonly message: string }[],
  ) {
    super(`invalid ${issues.map(({ path, message }) => `${path}: ${message}`).join("; ")}`);
  }
}

/** Why a check or a reviewer did not accept a result. */
export interface Feedback {
  readonly message: string;
  /** The ID of the call that rejected the result, such as `runTests-1`. */
  readonly step: string;
  /** The number of rejected proposals so far, starting at 1. */
  readonly round: number;
  /** The reviewer who rejected it, such as `user:ana`. */
  readonly by?: string;
}

/** A task's result was rejected, and it has no round left or has already returned. */
export class NotAccepted extends Permanent {
  override name = "NotAccepted";

  constructor(
    message: string,
    /** The last feedback. */
    readonly feedback: Feedback,
  ) {
    super(message);
  }
}

/** A call inside a task has no result. If uncaught, the task fails without a retry. */
export class CallError extends Permanent {
  /** The call's step ID, such as `refund-1`. */
  readonly step: string;

  constructor({ step, status, message }: JournalEntry) {
    const hasStatus = message?.startsWith(`${status} by `);
    super(hasStatus ? `${step} ${message}` : `${step} ${status}${message ? `: ${message}` : ""}`);
    this.step = step;
  }
}

/**
 * The code of a step or child task failed.
 *
 * If it threw a `TypeError`, `RangeError` or the like, or an error whose class has a codec, this is
 * also an instance of that class. With a codec, the error's own message and fields take precedence.
 * Testing it with `instanceof` for a thrown class that has no codec throws `Permanent`.
 */
export class CallFailed extends CallError {
  /** The failure class, such as `permanent` or `timeout`. */
  readonly reason: string | undefined;
  /** The type of the exception, such as `TypeError`. */
  readonly remoteType: string | undefined;
  readonly remoteStack: string | undefined;
  /** The type and message of the exception's cause. */
  readonly remoteCause: string | undefined;
  /** The exception's own data fields, such as `code`. */
  readonly data: ErrorData;

  constructor(entry: JournalEntry) {
    super(entry);
    this.reason = entry.class;
    const { type, cause } = entry.error ?? {};
    // A child task that let a failure through reports the original exception as its cause.
    const original = (type === "StepFailed" || type === "ChildFailed") && cause?.split(": ")[0];
    this.remoteType = original || (type ?? undefined);
    this.remoteStack = entry.error?.stack ?? undefined;
    this.remoteCause = entry.error?.cause ?? undefined;
    this.data = dataOf(entry.error);
    if (this.remoteStack) this.stack += `\nRemote stack:\n${this.remoteStack}`;
    Object.defineProperty(this, "remoteStack", { enumerable: false }); // printed once
  }
}

/** A step failed permanently, or exhausted its retries with `throwOnFailure`. */
export class StepFailed extends CallFailed {
  override name = "StepFailed";
}

/** An approver rejected a step or an input request. */
export class Rejected extends CallError {
  override name = "Rejected";
  /** The approver, such as `user:ana`. */
  readonly by: string | undefined;
  readonly note: string | undefined;

  constructor(entry: JournalEntry) {
    super(entry);
    this.by = entry.by ?? undefined;
    this.note = entry.note ?? undefined;
  }
}

/** An approval, input request or signal timed out. */
export class Expired extends CallError {
  override name = "Expired";
}

/** An operator skipped the call. */
export class Skipped extends CallError {
  override name = "Skipped";
}

/** The task cancelled the call through its `signal`. */
export class CallCancelled extends CallError {
  override name = "CallCancelled";
}

/** A child task failed, was cancelled or could not start. */
export class ChildFailed extends CallFailed {
  override name = "ChildFailed";

  constructor(
    entry: JournalEntry,
    /** The child's ID, if it started. */
    readonly task: string | undefined = undefined,
  ) {
    super(entry);
  }
}

/**
 * A reservation would exceed the task's budget, or its lease does not allow a data source.
 *
 * If a step does not catch a failed reservation, it is retried when there is budget.
 */
export class LimitReached extends Error {
  override name = "LimitReached";
}

/**
 * Throw this from a handler to retry after a delay when a service limits your request rate. If the
 * step has a `rate`, the delay applies to all steps with the same key.
 */
export class RateLimited extends Error {
  override name = "RateLimited";

  constructor(
    message = "rate limited",
    readonly retryAfterMs?: number,
  ) {
    super(message);
  }
}

/**
 * Throw this from an effect's `send`, or from a handler whose step declares an effect, when the
 * effect certainly did not happen. Set `refused` if the remote service rejected the request.
 */
export class NotSent extends Error {
  override name = "NotSent";
  /** Set it in a subclass, such as that of a declined card, to fail the step like `Permanent`. */
  declare readonly isPermanent?: boolean;

  constructor(
    message = "not sent",
    readonly refused = false,
  ) {
    super(message);
  }
}

/** The attempt was cancelled, timed out or lost its claim. */
export class AttemptEnded extends Error {
  override name = "AttemptEnded";
}

// Keyed by name, because a minifier renames classes.
const ERRORS = {
  Unreachable,
  ConfigurationError,
  ApiError,
  AlreadyRunning,
  QueueFull,
  TaskError,
  TaskFailed,
  TaskBlocked,
  TaskCancelled,
  ResultTimeout,
  Permanent,
  EncodingError,
  NotAccepted,
  CallError,
  CallFailed,
  ValidationError,
  StepFailed,
  Rejected,
  Expired,
  Skipped,
  CallCancelled,
  ChildFailed,
  LimitReached,
  RateLimited,
  NotSent,
  AttemptEnded,
};
for (const [name, type] of Object.entries(ERRORS)) brand(type, name);
