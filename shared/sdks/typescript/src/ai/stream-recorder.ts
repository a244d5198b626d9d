// Collects the parts of a streamed response, and sends its deltas to the task's stream.

import { Chunks } from "../models/chunks.js";
import type { Attempt } from "../worker/attempt.js";
import type { Part } from "./provider-types.js";

/** Consecutive deltas are joined. `lengths` has the length of each. */
export type StoredPart = Part & { lengths?: number[] };

export class StreamRecorder {
  readonly parts: StoredPart[] = [];
  outputBytes = 0;
  private readonly chunks: Chunks;

  constructor(attempt: Attempt) {
    this.chunks = new Chunks(attempt);
  }

  /** Reads the whole stream. Throws if it reports an error or ends early. */
  async read(stream: ReadableStream<Part>): Promise<void> {
    const errors: unknown[] = [];
    for await (const part of stream) {
      // The usage may still follow an error.
      if (part.type === "error") errors.push(part.error);
      else this.add(part);
    }
    if (errors.length > 0) throw errors[0];
    if (this.parts.some(isRealFinish)) return;
    throw new Error("the model's stream ended before its response was complete");
  }

  private add(part: Part): void {
    this.emit(part);
    if ("delta" in part) this.outputBytes += Buffer.byteLength(part.delta);
    else if (part.type === "tool-call") this.outputBytes += Buffer.byteLength(JSON.stringify(part));

    const last = this.parts.at(-1);
    const areDeltas = isPlainDelta(part) && isPlainDelta(last);
    if (areDeltas && last.type === part.type && last.id === part.id) {
      last.lengths ??= [last.delta.length];
      last.lengths.push(part.delta.length);
      last.delta += part.delta;
    } else this.parts.push({ ...part });
  }

  private emit(part: Part): void {
    const { chunks } = this;
    if (part.type === "text-delta") chunks.text("text", part.delta);
    else if (part.type === "reasoning-delta") chunks.text("reasoning", part.delta);
    else if (part.type === "tool-input-start") chunks.toolCall(part.id, part.toolName);
    else if (part.type === "tool-call") chunks.toolCall(part.toolCallId, part.toolName);
  }
}

/** Returns the parts as the provider sent them. */
export function* originalParts(parts: StoredPart[]): Iterable<Part> {
  for (const { lengths = [], ...part } of parts) {
    if (!("delta" in part)) {
      yield part;
      continue;
    }
    let start = 0;
    for (const length of lengths.slice(0, -1)) {
      yield { ...part, delta: part.delta.slice(start, start + length) };
      start += length;
    }
    // An operator may have corrected the text.
    yield { ...part, delta: part.delta.slice(start) };
  }
}

/** Providers add a `finish` part whenever the connection closes, even if no reason has arrived. */
function isRealFinish(part: Part): boolean {
  if (part.type !== "finish") return false;
  const { unified, raw } = part.finishReason;
  return !(raw ? ["interrupted"] : ["interrupted", "other", "error"]).includes(unified);
}

/** Metadata, such as the signature of a reasoning block, must stay with its own delta. */
function isPlainDelta(part: Part | undefined): part is Extract<StoredPart, { delta: string }> {
  return part !== undefined && "delta" in part && part.providerMetadata === undefined;
}
