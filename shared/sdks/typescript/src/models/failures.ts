// The parts of error classification that all model clients share.

import { LimitReached, RateLimited } from "../errors.js";

/** A model call failed, and may succeed when its step is retried. */
export class ModelError extends Error {
  override name = "ModelError";
}

/**
 * `RateLimited` and `LimitReached` tell the worker that the step's effect was not sent. A model
 * call in the middle of that step cannot know this.
 */
export function withUncertainEffect(error: unknown): unknown {
  const impliesNotSent = error instanceof RateLimited || error instanceof LimitReached;
  return impliesNotSent ? new ModelError(error.message, { cause: error }) : error;
}

export function retryAfterMs(headers: Record<string, string> = {}): number | undefined {
  const { "retry-after-ms": exact, "retry-after": after } = headers;
  const delays = [Number(exact), Number(after) * 1000, Date.parse(after ?? "") - Date.now()];
  const ms = delays.find(Number.isFinite);
  return ms === undefined ? undefined : Math.max(0, ms);
}
