// The parts of error classification that all model clients share.

import { brand } from "../copies.js";
import { LimitReached, RateLimited } from "../errors.js";
import type { Attempt } from "../worker/attempt.js";
import { markMaybeSent } from "../worker/outcome.js";

/** A model call failed, and may succeed when its step is retried. */
export class ModelError extends Error {
  override name = "ModelError";
}
brand(ModelError, "ModelError");

/**
 * `RateLimited` and `LimitReached` tell the worker that the step's effect was not sent. A model
 * call in the middle of that step cannot know this.
 */
export function withUncertainEffect(error: unknown, { effectKey }: Attempt): unknown {
  if (!(error instanceof RateLimited || error instanceof LimitReached)) return error;
  // The step may rethrow the cause, or be a plain function inside a handler that has an effect.
  markMaybeSent(error);
  return effectKey === undefined ? error : new ModelError(error.message, { cause: error });
}

export function retryAfterMs(headers: Record<string, string> = {}): number | undefined {
  const { "retry-after-ms": exact, "retry-after": after } = headers;
  const delays = [Number(exact), Number(after) * 1000, Date.parse(after ?? "") - Date.now()];
  const ms = delays.find(Number.isFinite);
  return ms === undefined ? undefined : Math.max(0, ms);
}

/** More than for other steps, because providers are often overloaded for a short time. */
export const MODEL_ATTEMPTS = 5;

/** A model call stores only a digest of its request, which an approver could not review. */
export function refuseModelApproval(options: object): void {
  if (Object(options).approval === undefined) return;
  throw new TypeError(
    "a model call cannot have `approval`; ask the model inside a named step: " +
      'app.step("draft", ({ prompt }) => …, { approval: true })',
  );
}
