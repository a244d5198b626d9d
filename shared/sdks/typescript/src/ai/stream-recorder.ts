// Collects the parts of a streamed response, and sends its deltas to the task's stream.

import type { Attempt } from "../worker/attempt.js";
import type { Part, Usage } from "./provider-types.js";

/** Keeps a chunk within the limit of `emit`, even if every character needs an escape. */
const CHUNK_CHARS_MAX = 32_768;

export class StreamRecorder {
  /** The parts so far, with consecutive deltas joined. */
  readonly parts: Part[] = [];
  usage: Usage | undefined;
  outputBytes = 0;

  private readonly announcedCalls = new Set<string>();
  /** The first half of a surrogate pair that a delta split, by chunk type. */
  private readonly halves = { text: "", reasoning: "" };

  constructor(private readonly attempt: Attempt) {}

  /** Reads the whole stream. Throws if it reports an error or ends early. */
  async read(stream: ReadableStream<Part>): Promise<void> {
    const errors: unknown[] = [];
    for await (const part of stream) {
      // The usage may still follow an error.
      if (part.type === "error") errors.push(part.error);
      else this.add(part);
    }
    if (errors.length > 0) throw errors[0];
    if (!this.usage) throw new Error("the model's stream ended before its response was complete");
  }

  private add(part: Part): void {
    if (part.type === "text-delta") this.emitText("text", part.delta);
    else if (part.type === "reasoning-delta") this.emitText("reasoning", part.delta);
    else if (part.type === "tool-input-start") this.emitCall(part.id, part.toolName);
    else if (part.type === "tool-call") this.emitCall(part.toolCallId, part.toolName);
    else if (part.type === "finish") this.usage = part.usage;

    if ("delta" in part) this.outputBytes += Buffer.byteLength(part.delta);
    else if (part.type === "tool-call") this.outputBytes += Buffer.byteLength(JSON.stringify(part));

    const last = this.parts.at(-1);
    if (
      isPlainDelta(part) &&
      isPlainDelta(last) &&
      last.type === part.type &&
      last.id === part.id
    ) {
      this.parts[this.parts.length - 1] = { ...last, delta: last.delta + part.delta };
    } else this.parts.push(part);
  }

  private emitText(type: "text" | "reasoning", delta: string): void {
    for (let start = 0; start < delta.length; start += CHUNK_CHARS_MAX) {
      const all = this.halves[type] + delta.slice(start, start + CHUNK_CHARS_MAX);
      const text = all.replace(/[\ud800-\udbff]$/, "");
      this.halves[type] = all.slice(text.length);
      if (text) this.attempt.emit({ type, text: text.toWellFormed() });
    }
  }

  private emitCall(id: string, name: string): void {
    if (this.announcedCalls.has(id)) return;
    this.announcedCalls.add(id);
    this.attempt.emit({ type: "tool_call", name: name.toWellFormed() });
  }
}

/** Metadata, such as the signature of a reasoning block, must stay with its own delta. */
function isPlainDelta(part: Part | undefined): part is Extract<Part, { delta: string }> {
  return part !== undefined && "delta" in part && part.providerMetadata === undefined;
}
