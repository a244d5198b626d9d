// Stores and reads the results of steps and tasks.

import { Snapshot } from "../codec.js";
import { encodePlain, packExact, rejectAnnotated } from "../values/pack.js";
import { validate } from "../values/schema.js";
import { unpack } from "../values/unpack.js";
import { outputOf } from "./call.js";
import { activeTask } from "./context.js";
import type { Contract } from "./definitions.js";
import type { JournalEntry } from "./protocol.js";

const OUTPUT_ADVICE =
  'Return plain data, or set the option `output`: "exact" keeps built-in types, and "json" accepts the loss.';

/** Returns the result of a step's call, or throws the matching `CallError`. */
export function resultOf(entry: JournalEntry): unknown {
  return unpack(outputOf(entry), `${entry.step}.output`);
}

/** Returns a result in the form in which it is stored, or a promise of that. */
export function checkOutput({ name, output }: Contract, value: unknown): unknown {
  if (output === "exact") return packExact(value, "output");
  if (output === "json") return new Snapshot(value, "output", rejectAnnotated);
  if (output === undefined) {
    encodePlain(value, "output", name, OUTPUT_ADVICE);
    return value;
  }
  const execution = activeTask()?.execution;
  const check = async () => packExact(await validate(output, value, `${name}.output`), "output");
  return execution ? execution.hold(check) : check();
}
