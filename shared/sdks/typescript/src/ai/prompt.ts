// Measures a model request, and selects what its step stores.

import { createHash } from "node:crypto";
import { types } from "node:util";
import { fingerprint } from "../functions/identity.js";
import { FILE_TOKENS, TEMPLATE_TOKENS } from "../models/budget.js";
import type { Request } from "./provider-types.js";
import { jsonOf } from "./results.js";

/** The number of conversations per task whose last token count is remembered. */
const CONVERSATIONS_MAX = 64;
const FILE_TYPES = new Set(["file", "media", "image-data", "image-url", "file-data", "file-url"]);

type Message = Request["prompt"][number];

/** The tokens that providers reported, by the `key` of each conversation's last request. */
export type TokenCounts = Map<string, number>;

export class Prompt {
  /** Identifies the conversation on replay. Instructions and settings may change freely. */
  readonly identity: string;
  /** The settings, and then each message. `key` digests everything up to that point. */
  private readonly pieces: { key: string; tokens: number }[] = [];

  constructor(private readonly request: Request) {
    const { prompt, tools, responseFormat, providerOptions } = request;
    const conversation = createHash("sha256");
    this.add({ tools, responseFormat, providerOptions }, TEMPLATE_TOKENS);
    for (const message of prompt) {
      const digest = this.add(message, 0);
      if (message.role !== "system") conversation.update(digest);
    }
    this.identity = conversation.digest("hex").slice(0, 16);
  }

  /** The messages since the model's last reply. Storing only these keeps the history linear. */
  get newMessages(): unknown {
    const { prompt } = this.request;
    const start = prompt.findLastIndex(({ role }: Message) => role === "assistant") + 1;
    return plain(prompt.slice(start), () => {});
  }

  /**
   * Returns an upper estimate of the input tokens. A token has at least one byte. That bound is
   * loose, so it is only used for the messages that the provider has not counted yet.
   */
  tokens(counts: TokenCounts | undefined): number {
    let total = 0;
    for (const { key, tokens } of this.pieces) total = counts?.get(key) ?? total + tokens;
    return total;
  }

  /** Remembers the tokens that the provider reported for this request. */
  count(counts: TokenCounts, tokens: number): void {
    for (const { key } of this.pieces) counts.delete(key);
    counts.set(this.pieces.at(-1)?.key ?? "", tokens);
    for (const oldest of counts.keys()) {
      if (counts.size <= CONVERSATIONS_MAX) break;
      counts.delete(oldest);
    }
  }

  private add(piece: object, extraTokens: number): string {
    let files = 0;
    const value = plain(piece, () => files++);
    const digest = fingerprint("", value);
    const tokens = Buffer.byteLength(JSON.stringify(value)) + files * FILE_TOKENS + extraTokens;
    this.pieces.push({ key: fingerprint(digest, this.pieces.at(-1)?.key), tokens });
    return digest;
  }
}

/** Returns a value as storable JSON, in which files have no content. */
function plain(value: unknown, onFile: () => void, isData = false): unknown {
  if (typeof value === "string") return value.toWellFormed();
  if (typeof value === "bigint") return String(value);
  if (typeof value === "number") return Number.isFinite(value) ? value : null;
  if (typeof value !== "object" || value === null) {
    return typeof value === "boolean" ? value : null;
  }
  if (Array.isArray(value)) return value.map((item) => plain(item, onFile, isData));
  if (types.isDate(value) || value instanceof URL) return value.toJSON();
  const { type, mediaType, filename } = value as Record<string, unknown>;
  if (!isData && FILE_TYPES.has(type as string)) {
    onFile();
    return plain({ type, mediaType, filename }, onFile, true);
  }
  if (!isData && type === "json") return plain(jsonOf(value), onFile, true);
  // A tool's own JSON reaches the model as text, even if it looks like a file.
  const hasData = isData || type === "tool-call" || type === "error-json";
  const fields = Object.entries(value).filter(([, field]) => field !== undefined);
  return Object.fromEntries(
    fields.map(([key, field]) => [key.toWellFormed(), plain(field, onFile, hasData)]),
  );
}
