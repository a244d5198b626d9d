// The stored form of a response.

import { gunzipSync, gzipSync } from "node:zlib";
import { Permanent } from "../errors.js";
import { fingerprint } from "../functions/identity.js";
import { ERROR_HEADERS_BYTES_MAX, storedHeaders } from "../models/headers.js";
import { parseObject } from "./events.js";
import type { Exchange } from "./exchange.js";
import type { Part } from "./reply.js";
import type { Outgoing } from "./request.js";

/** Keeps the body of an error within the limit on an error's data. */
const ERROR_BYTES_MAX = 10_000;
const ERROR_FIELD_CHARS_MAX = 500;

export interface StoredResponse {
  status: number;
  statusText: string;
  /** The headers. An error's data omits any field of that name. */
  metadata: [string, string][];
  /** As text, because stored JSON loses the order of its keys. */
  body?: string;
}

export interface StoredReply extends StoredResponse {
  /** The body of a stream, in gzip and Base64. Each token has some 200 bytes of framing. */
  events?: string;
  /** A summary for people. Its digest reveals a correction, which the client would not see. */
  content: Part[];
  digest: string;
  /** The response's ID, and its input and output tokens. */
  id?: string | undefined;
  tokens: number;
}

export function storedReply(response: Response, exchange: Exchange, sent: Outgoing): StoredReply {
  const { reply, unread } = exchange;
  const { id, usage } = reply;
  const body = unread.join("");
  const content = mapStrings(reply.content, (text) => text.toWellFormed());
  return {
    ...headOf(response, sent),
    ...(unread.length > 1 ? { events: gzipSync(body).toString("base64") } : { body }),
    ...{ id, content, digest: fingerprint("", content) },
    tokens: usage?.input ? usage.input + usage.output : 0,
  };
}

/** Returns a reply with its body as text. */
export function readReply(step: string, output: unknown): StoredReply {
  const reply = (output ?? {}) as StoredReply;
  const { content, digest, events } = reply;
  if (digest !== fingerprint("", content)) {
    throw new Permanent(
      `the corrected output of ${step} cannot be used; put the provider's whole response in ` +
        "`body`, and keep the other fields",
    );
  }
  const body = reply.body ?? gunzipSync(Buffer.from(events ?? "", "base64")).toString();
  return { ...reply, body };
}

export function storedError(response: Response, pieces: string[], sent: Outgoing): StoredResponse {
  const [whole, last] = [sent.redact(pieces.join("")), sent.redact(pieces.at(-1) ?? "")];
  const shorten = (text: string) => text.slice(0, ERROR_FIELD_CHARS_MAX);
  const json = parseObject(last);
  const short = json ? JSON.stringify(mapStrings(json, shorten)) : last;
  const fits = (text: string) => Buffer.byteLength(JSON.stringify(text)) <= ERROR_BYTES_MAX;
  const body = [whole, short].find(fits) ?? (response.ok ? undefined : shorten(last));
  return {
    ...headOf(response, sent, ERROR_HEADERS_BYTES_MAX),
    ...(body !== undefined && { body }),
  };
}

function headOf(response: Response, sent: Outgoing, bytesMax?: number): StoredResponse {
  const { status, statusText } = response;
  const headers = [...response.headers].filter(([, value]) => sent.redact(value) === value);
  return { status, statusText, metadata: storedHeaders(headers, bytesMax) };
}

function mapStrings<T>(value: T, change: (text: string) => string): T {
  return JSON.parse(JSON.stringify(value, (_, it) => (typeof it === "string" ? change(it) : it)));
}
