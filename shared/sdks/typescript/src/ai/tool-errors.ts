// Words the failure of a tool's step for the model.

import { CallError, Expired, Rejected, Skipped, StepFailed } from "../errors.js";
import type { JournalEntry } from "../functions/protocol.js";

/** The AI SDK sends an error's message to the model, to which a step ID means nothing. */
export function forModel(error: unknown, entry: JournalEntry): unknown {
  if (error instanceof CallError) error.message = messageForModel(error, entry);
  return error;
}

function messageForModel(error: CallError, { status, message, note }: JournalEntry): string {
  if (error instanceof Rejected) {
    return `An approver rejected this call, so it did not run.${note ? ` Note: ${note}` : ""}`;
  }
  if (error instanceof Expired) return "This call was not approved in time, so it did not run.";
  if (error instanceof Skipped) return "An operator skipped this call.";
  if (error instanceof StepFailed && message) return message;
  // A child task's ID differs in a fork, and would change the conversation.
  return message?.replace(/^task \S+, 1 of 1, /, "The task ") ?? `This call was ${status}.`;
}
