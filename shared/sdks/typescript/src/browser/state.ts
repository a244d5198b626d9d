// Folds the events of a stream into an immutable state. Unchanged turns keep their identity.

import { stringifyExact } from "../exact-json.js";
import type { ScopeError } from "./http.js";
import type { ScopeEvent, ScopeMessage, ScopeSnapshot, TurnEvent } from "./wire.js";

type Content = { type: "text" | "reasoning"; text: string } | { type: "data"; data: unknown };

/** A step's consecutive text or reasoning, or one other chunk. A result has no `step`. */
export type TurnPart = Content & { step?: string; attempt?: number };

/** A message with its reply, or one generation of a task. */
export interface ScopeTurn {
  number: number;
  /** Absent for a task. */
  message?: ScopeMessage;
  /**
   * `running` until it ends, and then a state such as `completed`, `failed` or `cancelled`, or the
   * message's status `steered` or `discarded`. `ended` if its task has continued or was deleted.
   */
  state: string;
  /** The text of all parts. A turn that streams no text has its result here. */
  text: string;
  parts: TurnPart[];
  result?: unknown;
  /** Whether chunks were dropped. If so, the result replaces the text once the turn completes. */
  hasGap: boolean;
}

export interface ScopeState<Values = Record<string, unknown>>
  extends Omit<ScopeSnapshot<Values>, "user"> {
  /** `live` once the history has loaded, and `failed` after an error that a retry cannot fix. */
  connection: "connecting" | "live" | "reconnecting" | "failed";
  /** Why the connection is not live. */
  error: ScopeError | undefined;
  turns: ScopeTurn[];
  /** The last turn that was removed because its conversation closed, or 0. */
  closedThrough: number;
}

export const INITIAL_STATE: ScopeState = {
  connection: "connecting",
  error: undefined,
  turns: [],
  closedThrough: 0,
  status: { waiting_for: [], queued: 0 },
  values: {},
  requests: [],
};

export function reduce(state: ScopeState, event: ScopeEvent): ScopeState {
  switch (event.type) {
    case "snapshot":
    case "status":
    case "values":
    case "requests": {
      const { status = state.status, values = state.values, requests = state.requests } = event;
      return { ...state, status, values, requests };
    }
    case "synced":
      return { ...state, connection: "live", error: undefined };
    case "closed":
      return { ...state, turns: [], closedThrough: event.turn };
    case "rewind":
      return { ...state, turns: state.turns.filter((it) => it.message && it.number < event.turn) };
    case "message":
    case "chunk":
    case "retry":
    case "gap":
    case "end":
      return reduceTurns(state, event);
    default:
      return state;
  }
}

function reduceTurns(state: ScopeState, event: TurnEvent): ScopeState {
  const number = event.turn;
  const known = state.turns.findLast((it) => it.number === number && event.type !== "message");
  // In a conversation, this gap stands for deleted messages.
  if (event.type === "gap" && !known && state.status.turn !== undefined) return state;
  const turn = known ?? { number, state: "running", text: "", parts: [], hasGap: false };
  const earlier = state.turns
    .filter((it) => it.number < number)
    .map((it) => (it.state === "running" ? { ...it, state: "ended" } : it));
  // Numbers start again after a purge.
  const closedThrough = number > state.closedThrough ? state.closedThrough : 0;
  return { ...state, closedThrough, turns: [...earlier, reduceTurn(turn, event)] };
}

function reduceTurn(turn: ScopeTurn, event: TurnEvent): ScopeTurn {
  switch (event.type) {
    case "message": {
      const { message } = event;
      const state = message.status === "delivered" ? "running" : message.status;
      return { ...turn, message, state };
    }
    case "retry":
    case "chunk": {
      const { step, attempt } = event;
      const parts = turn.parts.filter((it) => it.step !== step || it.attempt === attempt);
      if (event.type === "chunk") append(parts, { ...contentOf(event.data), step, attempt });
      return withParts(turn, parts);
    }
    case "end": {
      const ended = { ...turn, state: event.state, result: event.result };
      if (event.result == null || (turn.text.trim() && !turn.hasGap)) return ended;
      const others = turn.parts.filter(({ type }) => type !== "text");
      return withParts(ended, [...others, { type: "text", text: textOf(event.result) }]);
    }
    default:
      return { ...turn, hasGap: true };
  }
}

function contentOf(data: unknown): Content {
  if (typeof data === "string") return { type: "text", text: data };
  const { type, text } = (data ?? {}) as Record<string, unknown>;
  const isText = (type === "text" || type === "reasoning") && typeof text === "string";
  return isText ? { type, text } : { type: "data", data };
}

/** Extends the last part of the same step, because parallel steps interleave their chunks. */
function append(parts: TurnPart[], part: TurnPart): void {
  const index = parts.findLastIndex(({ step }) => step === part.step);
  const last = parts[index];
  if (part.type !== "data" && last?.type === part.type) {
    parts[index] = { ...part, text: last.text + part.text };
  } else if (part.type === "data" || part.text) parts.push(part);
}

function withParts(turn: ScopeTurn, parts: TurnPart[]): ScopeTurn {
  const texts = parts.filter((it): it is TurnPart & { text: string } => it.type === "text");
  const separator = (index: number) =>
    index > 0 && texts[index - 1]?.step !== texts[index]?.step ? "\n\n" : "";
  return { ...turn, parts, text: texts.map((it, index) => separator(index) + it.text).join("") };
}

/** Returns a string, an object's `text` or `content`, or else JSON. */
export function textOf(value: unknown): string {
  const { text, content } = (value ?? {}) as Record<string, unknown>;
  return [value, text, content].find((it) => typeof it === "string") ?? stringifyExact(value);
}
