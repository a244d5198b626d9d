// Translates API errors for the attempt state machine.

import { ApiError, EncodingError } from "../errors.js";
import type { ReportAnswer } from "../machine/types.js";
import { ProtocolMismatch } from "../transport/protocol.js";

/** Returns whether the API reported that the worker no longer holds the claim. */
export function isFenced(error: unknown): boolean {
  return error instanceof ApiError && ["fenced", "not_found"].includes(error.type);
}

/** Classifies the error of a failed report. */
export function reportAnswer(error: unknown): ReportAnswer {
  if (error instanceof EncodingError) return "refused";
  if (error instanceof ProtocolMismatch) return "denied";
  if (!(error instanceof ApiError)) return "unreachable";
  if (isFenced(error)) return "fenced";
  if (error.passes) return "unreachable";
  return [400, 409, 413, 422].includes(error.status) ? "refused" : "denied";
}
