// Stores and reads the results of steps and tasks, and the payloads of signals.

import { Snapshot } from "../codec.js";
import { shared } from "../copies.js";
import { CallFailed, Permanent } from "../errors.js";
import type { Handler } from "../handler.js";
import { withClass } from "../values/error-classes.js";
import { packExact, packResult, rejectAnnotated } from "../values/pack.js";
import { type Schema, validate } from "../values/schema.js";
import { unpack, withoutTypes } from "../values/unpack.js";
import type { Attempt } from "../worker/attempt.js";
import { outputOf } from "./call.js";
import { activeTask } from "./context.js";
import type { Contract } from "./definitions.js";
import type { Execution } from "./execution.js";
import type { JournalEntry } from "./protocol.js";
import { SINCE } from "./versions.js";

type Reader = (entry: JournalEntry) => unknown;

/** The attempts of steps whose tasks began when results were plain JSON. */
const plainAttempts = shared("plainAttempts", () => new WeakSet<Attempt>());

/** Returns the result of a step's call, or throws the matching `CallError`. */
export function resultOf(entry: JournalEntry): unknown {
  return unpack(outputOf(entry), `${entry.step}.output`);
}

/** Makes the reader of a step's or child task's result throw errors with their own classes. */
export function typedReader(execution: Execution, read: Reader): Reader {
  if (execution.runtime < SINCE.typedResults) return read;
  return (entry) => {
    try {
      return read(entry);
    } catch (error) {
      if (error instanceof CallFailed) throw withClass(error, entry);
      // The call has succeeded, so the code must not handle this as its failure.
      if (error instanceof TypeError) execution.fail(new Permanent(`invalid ${error.message}`));
      throw error;
    }
  };
}

/** Returns the reader of a signal, for the task that is running. */
export function payloadReader(schema: Schema | undefined, name: string): Reader {
  const isPlain = hasPlainResults(activeTask()?.execution);
  return (entry) => {
    const payload = isPlain ? withoutTypes(outputOf(entry)) : unpack(outputOf(entry), name);
    return schema ? validate(schema, payload, name) : payload;
  };
}

/** Returns a step's handler that stores its result under the replay version of its task. */
export function underVersionOf(execution: Execution, handler: Handler): Handler {
  if (!hasPlainResults(execution)) return handler;
  return (input, attempt) => {
    plainAttempts.add(attempt);
    return handler(input, attempt);
  };
}

/** Returns a result in the form in which it is stored, or a promise of that. */
export function checkOutput(
  { name, output }: Contract,
  value: unknown,
  attempt?: Attempt,
): unknown {
  if (output === "exact") return packExact(value, "output");
  const execution = activeTask()?.execution;
  if (output === undefined || output === "json") {
    const isPlain = output || (attempt ? plainAttempts.has(attempt) : hasPlainResults(execution));
    return isPlain ? new Snapshot(value, "output", rejectAnnotated) : packResult(value, "output");
  }
  const check = async () => packExact(await validate(output, value, `${name}.output`), "output");
  return execution ? execution.hold(check) : check();
}

export function hasPlainResults(execution: Execution | undefined): boolean {
  return execution !== undefined && execution.runtime < SINCE.typedResults;
}
