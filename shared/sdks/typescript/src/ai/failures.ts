// Converts the errors of models and tools to the errors that control a step's retries.

import { RetryError } from "ai";
import { encode } from "../codec.js";
import {
  AttemptEnded,
  CallFailed,
  LimitReached,
  NotSent,
  Permanent,
  RateLimited,
} from "../errors.js";
import { outputOf } from "../functions/call.js";
import type { JournalEntry } from "../functions/protocol.js";
import { ModelError, retryAfterMs } from "../models/failures.js";
import { jsonOf } from "./results.js";
import {
  asFailure,
  attach,
  classesWith,
  describeThrown,
  isError,
  rebuild,
  storedFailure,
} from "./stored-errors.js";

const CLASSES = classesWith([]);

/** The errors of the AI SDK that say that a response was damaged, rather than a request wrong. */
const DAMAGED = /^AI_(EmptyResponseBody|InvalidResponseData|JSONParse|TypeValidation)Error$/;

const CONTROL_ERRORS = [Permanent, RateLimited, AttemptEnded, LimitReached, NotSent, ModelError];

/** Retrying these would repeat the tools of a sub-agent, so the AI SDK retries its requests. */
export const attemptsWithTools = new WeakSet<object>();

/** The fields that `APICallError` and the gateway's errors share. */
interface ProviderError {
  name?: string;
  message?: string;
  statusCode?: number;
  isRetryable?: boolean;
  responseHeaders?: Record<string, string>;
  cause?: ProviderError;
}

/** Returns the error that fails a model's own step. */
export function modelFailure(error: unknown): unknown {
  if (isControlError(error)) return error;
  return attach(classify(error), { thrown: describeThrown(error, CLASSES) });
}

/** The result is never an error that the AI SDK would retry as well. */
function classify(error: unknown): Error {
  const { name, statusCode, isRetryable, responseHeaders, cause } = (error ?? {}) as ProviderError;
  const message = messageOf(error) + (statusCode ? ` (status ${statusCode})` : "");
  if (isRetryable === undefined) {
    if (name?.startsWith("AI_") && !DAMAGED.test(name)) return permanent(error);
    return new ModelError(message, { cause: error });
  }
  if (!isRetryable && !wasAnswered(error)) return new Permanent(message, { cause: error });
  const delayMs = retryAfterMs(responseHeaders ?? cause?.responseHeaders);
  if (statusCode === 429 || delayMs !== undefined) return new RateLimited(message, delayMs);
  return new ModelError(message, { cause: error });
}

/** Throws the provider's own error for a failed model step. */
export function readReply(entry: JournalEntry): unknown {
  try {
    return outputOf(entry);
  } catch (failure) {
    const stored = failure instanceof CallFailed && storedFailure(failure);
    const error = stored && rebuild(stored.thrown, CLASSES, failure);
    if (!isError(error) || !(failure instanceof CallFailed)) throw failure;
    if (!(error as ProviderError).isRetryable) throw asFailure(error, failure);
    // The step has used up its retries, and the AI SDK must not add its own.
    const message = `Failed after the last attempt. Last error: ${error.message}`;
    const reason = "maxRetriesExceeded";
    throw asFailure(new RetryError({ message, reason, errors: [error] }), failure);
  }
}

/** Returns the error to throw in a step of the application, whose code may catch it by class. */
export function failureInStep(error: unknown): unknown {
  if (isControlError(error)) return error;
  const failure = classify(error);
  const isRefusal = failure instanceof Permanent && isError(error) && Object.isExtensible(error);
  return isRefusal ? asFailure(error, failure) : failure;
}

/** Whether the provider may bill a failed call: it has accepted it, or the caller stopped waiting. */
export function mayBeBilled(error: unknown): boolean {
  const causes = new Set([error as ProviderError | undefined]);
  for (const it of causes) causes.add(it?.cause);
  const names = [...causes].map((it) => String(it?.name));
  const hasTimedOut = names.some((name) => name.includes("Timeout"));
  return wasAnswered(error) || (hasTimedOut && !names.includes("ConnectTimeoutError"));
}

function wasAnswered(error: unknown): boolean {
  const status = (error as ProviderError | undefined)?.statusCode;
  return status !== undefined && status >= 200 && status < 300;
}

/** Whether the error itself says how its step is retried. */
export function isControlError(error: unknown): boolean {
  return CONTROL_ERRORS.some((control) => error instanceof control);
}

/** Returns an error that fails a step without a retry, and keeps the message and stack. */
export function permanent(error: unknown): Permanent {
  const failure = new Permanent(messageOf(error), { cause: error });
  if (error instanceof Error && error.stack) failure.stack = error.stack;
  return failure;
}

function messageOf(error: unknown): string {
  const message = typeof error === "string" ? error : (error as ProviderError | undefined)?.message;
  return typeof message === "string" ? message : encode(jsonOf(error ?? "unknown error"), "error");
}
