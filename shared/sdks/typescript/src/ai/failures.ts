// Converts the errors of models and tools to the errors that control a step's retries.

import { AttemptEnded, LimitReached, NotSent, Permanent, RateLimited } from "../errors.js";

/** The errors of the AI SDK that say that a response was damaged, rather than a request wrong. */
const DAMAGED = /^AI_(EmptyResponseBody|InvalidResponseData|JSONParse|TypeValidation)Error$/;

/** A model call failed, and may succeed when its step is retried. */
class ModelError extends Error {
  override name = "ModelError";
}

const CONTROL_ERRORS = [Permanent, RateLimited, AttemptEnded, LimitReached, NotSent, ModelError];

/** The fields that `APICallError` and the gateway's errors share. */
interface ProviderError {
  name?: string;
  message?: string;
  statusCode?: number;
  isRetryable?: boolean;
  responseHeaders?: Record<string, string>;
  cause?: ProviderError;
}

/** The result is never an error that the AI SDK would retry as well. */
export function modelFailure(error: unknown): unknown {
  if (isControlError(error)) return error;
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

/**
 * `RateLimited` and `LimitReached` tell the worker that the step's effect was not sent. A model
 * call in the middle of that step cannot know this.
 */
export function withUncertainEffect(error: unknown): unknown {
  const impliesNotSent = error instanceof RateLimited || error instanceof LimitReached;
  return impliesNotSent ? new ModelError(error.message, { cause: error }) : error;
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
  return typeof message === "string" ? message : (JSON.stringify(error) ?? "unknown error");
}

function retryAfterMs(headers: Record<string, string> = {}): number | undefined {
  const { "retry-after-ms": exact, "retry-after": after } = headers;
  const delays = [Number(exact), Number(after) * 1000, Date.parse(after ?? "") - Date.now()];
  const ms = delays.find(Number.isFinite);
  return ms === undefined ? undefined : Math.max(0, ms);
}
