// The arguments of a call of `fetch`, and the model call that they describe.

import { Budget, HOSTED_CALLS } from "../models/budget.js";
import { type Fees, type HostedCalls, hostedName } from "../models/fees.js";
import { type Price, pricingOf, providerOf } from "../models/prices.js";
import { type Api, CHAT, countOf, type Json, listOf } from "./apis.js";
import { Conversation } from "./conversation.js";
import { apiAt, isDownload, isFree, RESOURCE } from "./endpoints.js";
import { parseObject } from "./events.js";

export type Prices = Price | string | ((model: string) => Price | string | undefined);

/** A shorter key is a placeholder, and may be an ordinary word. */
const SECRET_CHARS_MIN = 8;

export class Outgoing {
  readonly url: URL;
  readonly method: string;
  readonly signal: AbortSignal | undefined;
  private readonly headers: Headers;
  private readonly request: Request | undefined;

  constructor(
    private readonly inner: typeof fetch,
    private readonly input: string | URL | Request,
    private init: RequestInit = {},
  ) {
    this.request = typeof input === "object" && "url" in input ? input : undefined;
    this.url = new URL(this.request?.url ?? String(input));
    this.method = (init.method ?? this.request?.method ?? "GET").toUpperCase();
    this.signal = init.signal ?? this.request?.signal;
    this.headers = new Headers(init.headers ?? this.request?.headers);
  }

  /** Omits the query, which may hold a key. */
  get label(): string {
    return `${this.method} ${this.url.pathname}`;
  }

  /** Whether an official client sent it. Those time out, retry and wrap what `fetch` throws. */
  get isFromClient(): boolean {
    return this.headers.has("x-stainless-retry-count");
  }

  /** Reads the body, and keeps it so that it can be sent repeatedly. */
  async text(): Promise<string> {
    const given = this.init.body ?? this.request?.clone().body;
    if (typeof given === "string") return given;
    if (given instanceof FormData) return "";
    const body = new Uint8Array(await new Response(given).arrayBuffer());
    this.init = { ...this.init, body };
    return new TextDecoder().decode(body);
  }

  send(changes: { signal?: AbortSignal; body?: string } = {}): Promise<Response> {
    const { inner, input, init } = this;
    if (changes.body === undefined) return inner(input, { ...init, ...changes });
    const headers = new Headers(this.headers);
    headers.delete("content-length");
    return inner(input, { ...init, ...changes, headers });
  }

  /** Removes the request's credentials from a string. Some servers quote a rejected key. */
  redact(text: string): string {
    return [...this.headers, ...this.url.searchParams]
      .filter(([name]) => /auth|key|token|secret/i.test(name))
      .map(([, value]) => value.replace(/^(Bearer|Basic) /, ""))
      .filter((secret) => secret.length >= SECRET_CHARS_MIN)
      .reduce((rest, secret) => rest.replaceAll(secret, "[omitted]"), text);
  }
}

export class ModelRequest {
  readonly model: string;
  readonly conversation: Conversation;
  readonly budget: Budget;

  private constructor(
    readonly outgoing: Outgoing,
    readonly api: Api,
    readonly body: Json,
    prices: Prices | undefined,
    fees?: Fees,
  ) {
    const { url } = outgoing;
    this.model = String(body.model ?? "");
    this.conversation = new Conversation(api, body);
    const model = { provider: providerOf(url, this.model) ?? url.hostname, modelId: this.model };
    const price = typeof prices === "function" ? prices(this.model) : prices;
    this.budget = new Budget(pricingOf(model, price, fees), {
      inputTokens: this.conversation.tokens,
      outputLimit: api.ownLimit(body),
      choices: countOf(body.n) || 1,
      tier: body.service_tier ?? undefined,
      speed: body.speed ?? undefined,
      hosted: this.hosted,
      hasHourCache: this.conversation.hasHourCache,
      hasAudio: listOf(body.modalities).includes("audio"),
      webSearches: this.hostedCalls("web_search") + (body.web_search_options ? 1 : 0),
      fileSearches: this.hostedCalls("file_search"),
    });
  }

  /** Returns `undefined` for a request that is not a model call. */
  static async read(outgoing: Outgoing, prices: Prices | undefined, fees: Fees | undefined) {
    const api = apiAt(outgoing.method, outgoing.url);
    const body = api && parseObject(await outgoing.text());
    // The usage of a background response only arrives with a later request.
    if (!api || !body || (body.background && !body.stream)) return undefined;
    return new ModelRequest(outgoing, api, body, prices, fees);
  }

  /** Returns `undefined` unless the request is free, and its response can be stored. */
  static async readResource(outgoing: Outgoing) {
    const { method, url, label } = outgoing;
    if (!isFree(method, url) || isDownload(url)) return undefined;
    const input = [label, outgoing.redact(url.search), parseObject(await outgoing.text())];
    return new ModelRequest(outgoing, RESOURCE, { input }, undefined);
  }

  /** A stream of Chat Completions reports no usage unless the request asks for it. */
  get addsUsage(): boolean {
    const { stream, stream_options: options } = this.body;
    return this.api === CHAT && stream && options !== null && options?.include_usage === undefined;
  }

  send(outputLimit: number | undefined, signal: AbortSignal): Promise<Response> {
    const { api, body, model, outgoing } = this;
    const limit = outputLimit ? api.limit?.(outputLimit, model, outgoing.url) : undefined;
    const stream_options = { ...body.stream_options, include_usage: true };
    const usage = this.addsUsage && { stream_options };
    if (!limit && !usage) return outgoing.send({ signal });
    return outgoing.send({ signal, body: JSON.stringify({ ...body, ...limit, ...usage }) });
  }

  private get hosted(): HostedCalls[] {
    const most = countOf(this.body.max_tool_calls) || HOSTED_CALLS;
    return listOf(this.body.tools).map((tool) => [
      hostedName(String(tool.type), tool),
      countOf(tool.max_uses) || most,
    ]);
  }

  private hostedCalls(type: string): number {
    return this.hosted.reduce(
      (total, [name, calls]) => total + (name.includes(type) ? calls : 0),
      0,
    );
  }
}
