// Converts a handler's return value or exception to an outcome.

import { decode, encode, type Snapshot } from "../codec.js";
import { shared } from "../copies.js";
import {
  AttemptEnded,
  CallFailed,
  LimitReached,
  NotSent,
  Permanent,
  RateLimited,
} from "../errors.js";
import type { Schemas } from "../types.js";
import { classOfThrown, failureOf } from "../values/error-classes.js";
import { errorData } from "../values/error-data.js";
import { encodePlain } from "../values/pack.js";
import { describe, diagnostic, MESSAGE_BYTES_MAX } from "./diagnostics.js";

/** Types that add nothing to a failure's message. */
const IMPLIED_TYPES = ["Error", "String", "Object"];
const CONTROL_ERRORS = [Permanent, RateLimited, AttemptEnded, LimitReached, NotSent];
/** The longest retry delay that a handler can request: one year. */
const RETRY_AFTER_MS_MAX = 365 * 24 * 3_600_000;

const unsent = shared("unsent", () => new WeakSet<object>());

/** Notes that an error kept a step's body from starting, so that its effect certainly did not happen. */
export function markNotSent(error: unknown): unknown {
  if (typeof error === "object" && error !== null) unsent.add(error);
  return error;
}

const maybeSent = shared("maybeSent", () => new WeakSet<object>());

/** Notes that a refusal concerns only a part of a step, which may have sent its effect before. */
export function markMaybeSent(error: object): void {
  maybeSent.add(error);
}

const changes = shared("failureChanges", () => new WeakMap<object, string>());

/** Stores a step's compressed changes to its task's data with the error that it has thrown. */
export function attachChanges(thrown: unknown, text: string): object {
  const error = typeof thrown === "object" && thrown !== null ? thrown : new Error(String(thrown));
  changes.set(failureOf(error), text);
  return error;
}

const responses = shared("responses", () => new WeakMap<object, () => unknown>());

/**
 * Makes an HTTP client's error for a response fail an attempt the way that `failure()` would. The
 * error is recognized by its `headers`, and keeps its own type and message.
 */
export function classifyResponse({ headers }: Response, failure: () => unknown): void {
  responses.set(headers, failure);
}

export interface Failure {
  status: "failed";
  class: Schemas["FailureClass"];
  message: string;
  retry_after_ms?: number;
  error?: Schemas["ErrorDetails"];
  /** Set if the error says that nothing was sent. Not part of the report. */
  notSent?: NotSent | undefined;
  /** Set if the step's body has not started. */
  effect?: { not_landed: "not_sent" } | undefined;
}

export type Outcome = { status: "succeeded"; output: Snapshot } | Failure;

export function failed(kind: Schemas["FailureClass"], message: string): Failure {
  return { status: "failed", class: kind, message: diagnostic(message, MESSAGE_BYTES_MAX) };
}

/** Returns the outcome of a handler that returned a value. */
export function returned(value: unknown): Outcome {
  try {
    return { status: "succeeded", output: encodePlain(value, "output") };
  } catch (error) {
    return thrown(error);
  }
}

/** Returns the outcome of a handler that threw a value. */
export function thrown(given: unknown): Failure {
  try {
    const value = failureOf(given);
    const { message, ...details } = describe(value);
    if (value instanceof CallFailed && value.remoteType)
      details.cause = `${value.remoteType}: ${message}`;
    const data = dataOf(value);
    const error = data ? { ...details, data } : details;
    const { type } = error;
    const isImplied =
      IMPLIED_TYPES.includes(type) || CONTROL_ERRORS.some((control) => value instanceof control);
    const text = isImplied || message === "" ? message || type : `${type}: ${message}`;
    const policy = responses.get((value as Response | undefined)?.headers ?? {})?.() ?? value;
    const delay = policy instanceof RateLimited ? Math.ceil(Number(policy.retryAfterMs)) : NaN;
    const retry = delay >= 0 && { retry_after_ms: Math.min(delay, RETRY_AFTER_MS_MAX) };
    const effect = unsent.has(value as object) && { effect: { not_landed: "not_sent" } as const };
    const notSent = asNotSent(value);
    return { ...failed(classOf(policy, type), text), ...retry, ...effect, error, notSent };
  } catch {
    return failed("retryable", "the handler threw a value that cannot be inspected");
  }
}

function dataOf(value: unknown): Record<string, never> | undefined {
  const [$class, $typescript] = [classOfThrown(value), changes.get(value as object)];
  changes.delete(value as object); // Code may throw the same object again.
  const own = ($class || $typescript) && {
    ...($class && { $class }),
    ...($typescript && { $typescript }),
  };
  const fields = errorData(value, own ? Buffer.byteLength(encode(own, "error")) : 0);
  const data = fields && (decode(fields.json) as object);
  return (own ? { ...data, ...own } : data) as Record<string, never> | undefined;
}

function asNotSent(value: unknown): NotSent | undefined {
  // The mark is removed, because code may throw the same object again later.
  const isUnsent = unsent.delete(value as object);
  if (value instanceof NotSent) return value;
  const isRefusal = value instanceof RateLimited || value instanceof LimitReached;
  return isUnsent || (isRefusal && !maybeSent.has(value)) ? new NotSent() : undefined;
}

function classOf(value: unknown, type: string): Schemas["FailureClass"] {
  if (value instanceof Permanent) return "permanent";
  if (value instanceof NotSent && value.isPermanent) return "permanent";
  if (value instanceof RateLimited) return "rate_limited";
  if (value instanceof AttemptEnded) return "cancelled";
  return type === "TimeoutError" ? "timeout" : "retryable";
}
