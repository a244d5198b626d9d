// The conversation around a simulated turn: its stored state and its waiting messages.

import { keyOf } from "../client/messages.js";
import { copy, decode } from "../codec.js";
import type { ConversationDefinition } from "../conversations/definition.js";
import { encodeState, initialState } from "../conversations/state.js";
import type { Copy, Patch, TurnKind, TurnOpening } from "../functions/protocol.js";
import { packInput } from "../values/pack.js";
import { replaceAt } from "../values/schema.js";
import { unpack } from "../values/unpack.js";
import { After, type TurnScenario, undelayed } from "./scenario.js";

export class SimulatedTurn {
  readonly opening: TurnOpening;
  private readonly messages: unknown[];
  private taken = 0;
  private saved: unknown;

  constructor(
    private readonly definition: ConversationDefinition,
    { key = "test", state, messages = [] }: TurnScenario,
  ) {
    const steers = definition.conversation.fields.conversation.busy === "steer";
    if (!Array.isArray(messages)) throw new TypeError("messages: expected an array");
    if (messages.length > 0 && !steers) {
      throw new TypeError(
        '`messages` needs a conversation with busy: "steer"; run a turn for each message, and ' +
          "use `cancel` to interrupt one",
      );
    }
    const stored = state === undefined ? undefined : decode(encodeState(definition.name, state));
    this.opening = { key: keyOf("key", key), turn: 1, steers, state: stored };
    this.messages = messages;
  }

  /** Returns the output of a call. It can take the messages that have arrived by `elapsedMs`. */
  answer(kind: TurnKind, args: unknown, elapsedMs: number): unknown {
    if (kind === "state") return this.opening;
    if (kind === "save") {
      this.saved = applyPatch(this.opening.state, args as Patch);
      return args;
    }
    const arrived = [];
    for (const item of this.messages.slice(this.taken)) {
      if ((item instanceof After ? item.ms : 0) > elapsedMs) break;
      const number = this.opening.turn + ++this.taken;
      arrived.push({ number, message: packInput(undelayed(item), "messages") });
    }
    return arrived;
  }

  /** Returns what the next turn would find. */
  outcome(status: string, hasEffects: boolean): { state: unknown; waiting: unknown[] } {
    const { name, conversation } = this.definition;
    const isKept = status === "failed" ? hasEffects : status !== "blocked";
    const stored = (isKept && this.saved) || this.opening.state;
    return {
      state: stored ? unpack(stored, "state") : initialState(name, conversation.initial),
      waiting: this.messages.slice(this.taken).map(undelayed),
    };
  }
}

/** Restores the parts that a patch omits, as the server does. */
export function applyPatch(base: unknown, { value, copies = [] }: Patch): unknown {
  let whole = value;
  for (const part of copies) {
    const source = keysOf(part.from ?? part.to).reduce((it, key) => Object(it)[key], base);
    whole = replaceAt(whole, keysOf(part.to), (own) => merge(source, own, part));
  }
  return copy(whole, "state");
}

function merge(
  source: unknown,
  own: unknown,
  { at = 0, start = 0, count = 0, without }: Copy,
): unknown {
  if (typeof source === "string") return Buffer.from(source).toString("utf8", 0, count) + own;
  if (Array.isArray(source) && Array.isArray(own)) {
    return own.slice(0, at).concat(source.slice(start, start + count), own.slice(at));
  }
  const kept = Object.entries(source as object).filter(([key]) => !without?.includes(key));
  return { ...Object.fromEntries(kept), ...(own as object) };
}

function keysOf(pointer: string): string[] {
  return pointer
    .split("/")
    .slice(1)
    .map((key) => key.replaceAll("~1", "/").replaceAll("~0", "~"));
}
