// Converts turns to the AI SDK's messages and chunks. The types are structural, so they fit each
// version of `ai`, and a page without it compiles too.

import { type ScopeTurn, type TurnPart, textOf } from "./state.js";

export interface ChatMessage {
  id: string;
  role: string;
  metadata?: unknown;
  parts: { type: string; text?: string }[];
}

/** The `metadata` of an assistant message. */
export interface ReplyMetadata {
  turn: number;
  state: ScopeTurn["state"];
}

export type ChatChunk =
  | { type: "start"; messageId: string; messageMetadata: ReplyMetadata }
  | { type: `${"text" | "reasoning"}-${"start" | "end"}`; id: string }
  | { type: `${"text" | "reasoning"}-delta`; id: string; delta: string }
  | { type: "data-chunk"; data: unknown }
  | { type: "finish"; finishReason: "stop" | "other"; messageMetadata?: ReplyMetadata };

const replyId = (turn: ScopeTurn): string => `standfast-turn-${turn.number}`;

const metadataOf = ({ number, state }: ScopeTurn): ReplyMetadata => ({ turn: number, state });

/** Keeps the identity of unchanged messages, so that memoised components do not render again. */
const converted = new WeakMap<ScopeTurn, ChatMessage[]>();

export function messagesOf(turn: ScopeTurn): ChatMessage[] {
  const known = converted.get(turn);
  if (known) return known;
  const messages: ChatMessage[] = [];
  if (turn.message) {
    const { id, payload } = turn.message;
    messages.push({ id, role: "user", parts: [{ type: "text", text: textOf(payload) }] });
  }
  const state = turn.state === "running" ? "streaming" : "done";
  const parts = turn.parts.map((it) =>
    it.type === "data"
      ? { type: "data-chunk", data: it.data }
      : { type: it.type, text: it.text, state },
  );
  if (parts.length > 0) {
    messages.push({ id: replyId(turn), role: "assistant", metadata: metadataOf(turn), parts });
  }
  converted.set(turn, messages);
  return messages;
}

/** Returns whether appending can turn the `sent` parts into the current ones. */
export function canAppend(sent: TurnPart[], parts: TurnPart[]): boolean {
  return sent.every((old, index) => {
    const part = parts[index];
    if (old.type === "data" || part === old) return part === old;
    return part?.type === old.type && part.text.startsWith(old.text);
  });
}

/** Yields the chunks that follow the `sent` parts. */
export function* chunksAfter(sent: TurnPart[], turn: ScopeTurn): Iterable<ChatChunk> {
  if (turn.parts.length === 0) return;
  const messageMetadata = metadataOf(turn);
  if (sent.length === 0) yield { type: "start", messageId: replyId(turn), messageMetadata };
  for (const [index, part] of turn.parts.entries()) {
    const old = sent[index];
    if (part.type === "data") {
      if (!old) yield { type: "data-chunk", data: part.data };
      continue;
    }
    const id = String(index);
    const delta = part.text.slice(old?.type === part.type ? old.text.length : 0);
    if (!old) yield { type: `${part.type}-start`, id };
    if (delta) yield { type: `${part.type}-delta`, id, delta };
    if (turn.state !== "running") yield { type: `${part.type}-end`, id };
  }
  if (turn.state === "running") return;
  const finishReason = turn.state === "completed" ? "stop" : "other";
  yield { type: "finish", finishReason, messageMetadata };
}
