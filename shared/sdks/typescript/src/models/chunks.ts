// Sends the deltas of a model's reply to the task's stream.

import type { Attempt } from "../worker/attempt.js";

/** Keeps a chunk within the limit of `emit`, even if every character needs an escape. */
const CHUNK_CHARS_MAX = 32_768;

export class Chunks {
  private readonly announcedCalls = new Set<string>();
  /** The first half of a surrogate pair that a delta split, by chunk type. */
  private readonly halves = { text: "", reasoning: "" };

  constructor(private readonly attempt: Attempt) {}

  text(type: "text" | "reasoning", delta: string): void {
    for (let start = 0; start < delta.length; start += CHUNK_CHARS_MAX) {
      const all = this.halves[type] + delta.slice(start, start + CHUNK_CHARS_MAX);
      const text = all.replace(/[\ud800-\udbff]$/, "");
      this.halves[type] = all.slice(text.length);
      if (text) this.attempt.emit({ type, text: text.toWellFormed() });
    }
  }

  /** Announces each call once. */
  toolCall(id: string, name: string): void {
    if (this.announcedCalls.has(id)) return;
    this.announcedCalls.add(id);
    this.attempt.emit({ type: "tool_call", name: name.toWellFormed() });
  }
}
