// What a response has said so far: its content, usage and ending.

import type { Chunks } from "../models/chunks.js";
import type { Usage } from "../models/prices.js";
import type { Api, Delta, Json } from "./apis.js";
import { dataOf, parseObject } from "./events.js";

type ToolCall = { type: "tool-call"; toolName: string; input: string };
export type Part = { type: "text" | "reasoning"; text: string } | ToolCall;

const LAST_EVENTS = ["message_stop", "response.completed", "response.incomplete"];

export class Reply {
  readonly content: Part[] = [];
  /** Whether the model has finished. The usage may still follow. */
  isComplete = false;
  /** Whether nothing more follows. */
  isOver = false;
  /** The error that the provider reported despite a successful status. */
  error: Json;
  outputBytes = 0;

  private response: Json = {};
  private readonly calls = new Map<string, ToolCall>();

  constructor(private readonly api: Api) {}

  get id(): string | undefined {
    return typeof this.response.id === "string" ? this.response.id : undefined;
  }

  get isAtLimit(): boolean {
    return this.api.isAtLimit?.(this.response) ?? false;
  }

  get usage(): Usage | undefined {
    const usage = this.response.usage ? this.api.usage?.(this.response) : undefined;
    if (!usage || this.isComplete) return usage;
    // Anthropic reports the input first, and the output only at the end.
    return { ...usage, output: Math.max(usage.output, this.outputBytes) };
  }

  addBody(text: string): void {
    const response = parseObject(text);
    if (!response) return;
    this.response = response;
    this.isComplete = true;
    for (const delta of this.api.content?.(response) ?? []) this.add(delta);
  }

  /** Returns the event's data. */
  addEvent(text: string, chunks: Chunks): Json {
    const data = dataOf(text);
    const event = parseObject(data) ?? {};
    this.error ||= event.error ?? event.response?.error ?? (event.type === "error" && event);
    for (const delta of this.api.deltas?.(event) ?? []) this.add(delta, chunks);
    this.isComplete = this.api.collect?.(this.response, event) ?? false;
    this.isOver = data === "[DONE]" || LAST_EVENTS.includes(event.type);
    return event;
  }

  private add(delta: Delta, chunks?: Chunks): void {
    if (delta.type === "tool-call") this.addToCall(delta, chunks);
    else if (typeof delta.text === "string" && delta.text !== "") {
      const { type, text } = delta;
      const last = this.content.at(-1);
      if (last?.type === type) last.text += text;
      else this.content.push({ type, text });
      this.outputBytes += Buffer.byteLength(text);
      chunks?.text(type, text);
    }
  }

  private addToCall({ id, name, input }: Extract<Delta, { id: string }>, chunks?: Chunks): void {
    if (name && !this.calls.has(id)) {
      const call: ToolCall = { type: "tool-call", toolName: name, input: "" };
      this.calls.set(id, call);
      this.content.push(call);
      this.outputBytes += Buffer.byteLength(JSON.stringify(call));
      chunks?.toolCall(id, name);
    }
    const call = this.calls.get(id);
    if (!call || typeof input !== "string") return;
    call.input += input;
    this.outputBytes += Buffer.byteLength(input);
  }
}
