// Measures the conversation in a request, and selects what its step stores.

import { fingerprint } from "../functions/identity.js";
import { FILE_TOKENS, TEMPLATE_TOKENS } from "../models/budget.js";
import { type Api, type Json, listOf } from "./apis.js";

/** The number of token counts that a process remembers. */
const COUNTS_MAX = 4096;
const FILE_TYPES = /^((input_)?(image|file|audio)|image_url|document|computer_screenshot)$/;

/** The tokens that providers reported, by a digest of the request or the ID of a stored history. */
const counts = new Map<string, number>();

export class Conversation {
  /** Identifies the conversation on replay. Instructions and settings may change freely. */
  readonly identity: string;
  /** An upper estimate: a token per byte of what the provider has not counted yet. */
  readonly tokens: number;
  hasHourCache = false;

  private readonly messages: Json[];
  /** The ID of the history that the provider stores. */
  private readonly history: string | undefined;
  private key = "";

  constructor(api: Api, request: Json) {
    const { [api.conversation]: given, ...settings } = request;
    const { previous_response_id, thread, conversation, prompt } = settings;
    const previous = previous_response_id ?? thread?.previous_message_id;
    this.history = previous ?? conversation?.id ?? conversation ?? undefined;
    this.messages = listOf([given].flat());
    let identity = fingerprint("", [this.history ?? null, prompt?.variables ?? null]);
    let tokens = TEMPLATE_TOKENS + (this.history ? (counts.get(this.history) ?? FILE_TOKENS) : 0);
    for (const piece of [settings, ...this.messages]) {
      const digest = fingerprint("", piece);
      // A count includes the reply, so it applies only to a request that continues after it.
      const before = this.history ? undefined : counts.get(this.key);
      tokens = (before ?? tokens) + this.measure(piece);
      this.key = fingerprint(this.key, digest);
      const isInstruction = piece === settings || ["system", "developer"].includes(piece.role);
      if (!isInstruction) identity = fingerprint(identity, digest);
    }
    this.identity = identity;
    this.tokens = tokens;
  }

  /** The messages since the model's last reply. Storing only these keeps the history linear. */
  get newMessages(): unknown {
    const isReply = ({ role, type }: Json) => role === "assistant" || /_call$/.test(type);
    const messages = this.messages
      .slice(this.messages.findLastIndex(isReply) + 1)
      .map((it) => (typeof it === "string" ? { role: "user", content: it } : it));
    const storable = (_: string, value: Json) => {
      if (typeof value === "string") return value.toWellFormed();
      return isFile(value) ? { type: value.type } : value;
    };
    return JSON.parse(JSON.stringify(messages, storable));
  }

  /** Remembers the tokens of the request and its reply, for the request that continues them. */
  count(tokens: number, response: string | undefined): void {
    for (const key of [this.history ?? this.key, response ?? this.key]) {
      counts.delete(key);
      counts.set(key, tokens);
    }
    for (const oldest of counts.keys()) {
      if (counts.size <= COUNTS_MAX) break;
      counts.delete(oldest);
    }
  }

  private measure(piece: Json): number {
    let files = 0;
    const json = JSON.stringify(piece, (_, value) => {
      this.hasHourCache ||= value?.cache_control?.ttl === "1h";
      if (!isFile(value)) return value;
      files++;
      return value.source?.type === "text" ? value : null;
    });
    return Buffer.byteLength(json) + files * FILE_TOKENS;
  }
}

function isFile(value: Json): boolean {
  return typeof value?.type === "string" && FILE_TYPES.test(value.type);
}
