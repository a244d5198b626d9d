// Reads the messages of prompts, and the histories in a conversation's state.

import { arraysOf } from "../functions/patches.js";
import { isRecord } from "../values/unpack.js";

/** The fields that model messages, UI messages and the messages of a provider's prompt share. */
export interface Message {
  role: string;
  content?: string | readonly { type: string }[];
  parts?: readonly { type: string }[];
}

export function historiesOf(state: unknown): { pointer: string; items: Message[] }[] {
  return arraysOf(state).flatMap(({ pointer, items }) =>
    items.length > 0 && items.every(isMessage) ? [{ pointer, items }] : [],
  );
}

export function isMessage(value: unknown): value is Message {
  if (!isRecord(value) || typeof value.role !== "string") return false;
  return typeof value.content === "string" || Array.isArray(value.parts ?? value.content);
}

export function questionsOf(messages: Message[]): string[] {
  return messages.filter(({ role }) => role === "user").map(textOf);
}

export function partsOf({
  parts,
  content = [],
}: Message): readonly { type: string; text?: string }[] {
  return parts ?? (typeof content === "string" ? [{ type: "text", text: content }] : content);
}

export function textOf(message: Message): string {
  return partsOf(message)
    .map(({ text = "" }) => text)
    .join("");
}
