// A model provider on loopback whose replies come from a function.

import { createHash } from "node:crypto";
import { once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { text as readText } from "node:stream/consumers";
import { type Answer, FORMATS, type Json, type Message } from "./wire-formats.js";

export interface ChatRequest {
  messages: Message[];
  [field: string]: Json;
}

export interface Reply {
  /** An array is streamed as several deltas. With `status`, this is the error's message. */
  text?: string | string[];
  reasoning?: string;
  /** Fixes the IDs of the reply and its tool calls. By default they depend on the conversation. */
  id?: number;
  calls?: [name: string, input: unknown][];
  /** Raw output items or content blocks, which come first. */
  items?: object[];
  /** Merged into the usage. `null` omits it. */
  usage?: object | null;
  /** If this exceeds the request's output limit, the reply ends at that limit. */
  outputTokens?: number;
  /** Merged into the response, or into its error. */
  fields?: object;
  status?: number;
  headers?: Record<string, string>;
  /** Ends a stream before its finish reason. */
  isCut?: boolean;
  /** The whole response: JSON, or the events of a stream. */
  raw?: object | object[];
}

/** The request, with `messages` in the form of Chat Completions. */
export interface ScriptState extends ChatRequest {
  path: string;
  /** The number of requests before this one. */
  index: number;
  /** The number of the model's earlier replies in this conversation. */
  turn: number;
  /** The results of the last tool calls. */
  results: string[];
}

export type Script = (state: ScriptState) => Reply | Promise<Reply>;

/** With `PRICE`, a call costs $0.002. */
export const USAGE = { prompt_tokens: 100, completion_tokens: 10 };
export const PRICE = { input: 15, output: 50 };

/** Makes one round of tool calls, and then repeats their results. */
export function calling(...calls: NonNullable<Reply["calls"]>): Script {
  return ({ turn, results }) => (turn === 0 ? { calls } : { text: results.join(" | ") });
}

export class Provider {
  url = "";
  /** The bodies as they were received. */
  readonly requests: ChatRequest[] = [];
  /** The conversations that a request can continue, by the ID of their last reply. */
  private readonly stored = new Map<string, Message[]>();
  /** A client of an earlier server on the same port may still be polling it. */
  private readonly base = "/provider";
  private readonly server = createServer((incoming, response) => {
    response.sendDate = false;
    void this.respond(incoming, response);
  });

  constructor(private readonly script: Script) {}

  async start(): Promise<this> {
    this.server.keepAliveTimeout = 0; // closing an idle connection can race with its next request
    await once(this.server.listen(0, "127.0.0.1"), "listening");
    this.url = `http://127.0.0.1:${(this.server.address() as AddressInfo).port}${this.base}`;
    return this;
  }

  close(): void {
    this.server.close().closeAllConnections();
  }

  private async respond(incoming: IncomingMessage, response: ServerResponse): Promise<void> {
    const { pathname } = new URL(incoming.url ?? "", this.url);
    if (!pathname.startsWith(this.base)) return void response.writeHead(404).end();
    const body = await readText(incoming).catch(() => undefined);
    if (body === undefined) return;
    const request = body.startsWith("{") ? JSON.parse(body) : {};
    const path = pathname.slice(this.base.length);
    const format = FORMATS[path.split("/").at(-1) ?? ""];
    const previous = request.previous_response_id ?? request.thread?.previous_message_id;
    const earlier = this.stored.get(previous) ?? [];
    const messages = [...earlier, ...(format?.messages(request) ?? [])];
    const turn = messages.filter(({ role }) => role === "assistant").length;
    const start = messages.findLastIndex(({ role }) => role !== "tool") + 1;
    const results = messages.slice(start).map(({ content }) => content);
    const index = this.requests.push(request) - 1;
    const state = { ...request, messages, path, index, turn, results };
    const reply = await this.script(state);
    if ((reply.status ?? 200) !== 200) {
      const error = { type: "scripted_error", message: reply.text ?? "failed", ...reply.fields };
      return send(response, reply, { type: "error", error });
    }
    if (reply.raw || !format) return send(response, reply, reply.raw ?? {});
    const { body: whole, events, ending } = format.render(answerOf(reply, state));
    this.stored.set(whole.id, [...messages, { role: "assistant", content: "" }]);
    send(response, reply, request.stream ? [...events, ...(reply.isCut ? [] : ending)] : whole);
  }
}

function answerOf(reply: Reply, state: ScriptState): Answer {
  const { text = [], reasoning, calls = [], items = [], outputTokens, usage, fields } = reply;
  const digest = createHash("sha256").update(JSON.stringify(state.messages)).digest("hex");
  const id = String(reply.id ?? digest.slice(0, 8));
  const limit = state.max_completion_tokens ?? state.max_output_tokens ?? state.max_tokens;
  const isAtLimit = (outputTokens ?? 0) > (limit ?? Infinity);
  return {
    ...{ id, model: state.model, reasoning, items, usage, fields, isAtLimit },
    texts: [text].flat().slice(0, isAtLimit ? 1 : undefined),
    outputTokens: isAtLimit ? limit : (outputTokens ?? USAGE.completion_tokens),
    calls: calls.map(([name, input], index) => ({
      id: `call_${id}_${index}`,
      name,
      json: JSON.stringify(input),
    })),
  };
}

function send(response: ServerResponse, { status = 200, headers }: Reply, body: Json): void {
  const type = Array.isArray(body) ? "text/event-stream" : "application/json";
  response.writeHead(status, { "content-type": type, ...headers });
  if (!Array.isArray(body)) return void response.end(JSON.stringify(body));
  for (const event of body) {
    const data = typeof event === "string" ? event : JSON.stringify(event);
    response.write(`${event.type ? `event: ${event.type}\n` : ""}data: ${data}\n\n`);
  }
  response.end();
}
