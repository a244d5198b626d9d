// Stores the changes of a closure or method beside its result or error.

import { deflateRawSync, inflateRawSync } from "node:zlib";
import { encode, Snapshot } from "../../codec.js";
import type { Handler } from "../../handler.js";
import { isAnnotated } from "../../values/unpack.js";
import { attachChanges } from "../../worker/outcome.js";
import type { CallSpec } from "../call.js";
import type { Execution } from "../execution.js";
import type { JournalEntry } from "../protocol.js";
import { STOPPED } from "../result.js";
import { type Patch, tooLarge } from "./patch.js";
import type { Subject } from "./reach.js";
import { Recording } from "./recording.js";

/** Leaves most of a failure's 15 KiB to the error's own fields. */
const FAILURE_CHARS_MAX = 6000;

/** `handlerOf` surrounds the application's function with its schemas and middleware. */
export function recordingChanges(
  execution: Execution,
  subject: Subject,
  code: Handler,
  handlerOf: (code: Handler) => Handler,
  read: NonNullable<CallSpec["read"]>,
): Required<Pick<CallSpec, "body" | "read" | "recording">> {
  const recording = new Recording(execution, subject);
  const body: Handler = async (input, attempt) => {
    let finish: (() => Promise<Patch | undefined>) | undefined;
    const watched: Handler = (parsed) => {
      try {
        return recording.start(() => code(parsed, attempt));
      } finally {
        finish = recording.finisher();
      }
    };
    let output: unknown;
    try {
      output = await handlerOf(watched)(input, attempt);
    } catch (error) {
      const changes = await finish?.();
      throw changes ? attachChanges(error, compress(changes)) : error;
    }
    const changes = await finish?.();
    if (!changes) return output;
    return new Snapshot({ $value: output, $typescript: { changes, typed: true } }, "output");
  };
  return {
    body,
    recording,
    read(entry) {
      const { output } = entry;
      const changes = isAnnotated(output) ? (output.$typescript.changes as Patch) : failed(entry);
      if (!recording.apply(entry, changes)) return STOPPED;
      return read(isAnnotated(output) ? { ...entry, output: output.$value } : entry);
    },
  };
}

function compress(changes: Patch): string {
  const text = deflateRawSync(encode({ changes }, "changes")).toString("base64");
  return text.length <= FAILURE_CHARS_MAX ? text : compress(tooLarge(changes));
}

function failed({ error }: JournalEntry): Patch | undefined {
  const text: unknown = Object(error?.data).$typescript;
  if (typeof text !== "string" || !/^[\w+/=]+$/.test(text)) return undefined;
  return JSON.parse(inflateRawSync(Buffer.from(text, "base64")).toString()).changes;
}
