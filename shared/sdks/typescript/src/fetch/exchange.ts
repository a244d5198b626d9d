// Sends one request to a model, reads its response and charges the attempt.

import { Permanent, RateLimited } from "../errors.js";
import { type MeteredCall, OUTPUT_TOKENS } from "../models/budget.js";
import { Chunks } from "../models/chunks.js";
import { ModelError, retryAfterMs } from "../models/failures.js";
import type { Attempt } from "../worker/attempt.js";
import { RESOURCE } from "./endpoints.js";
import { parseObject, readEvents } from "./events.js";
import { Reply } from "./reply.js";
import type { ModelRequest } from "./request.js";

/** The codes of connection errors that come before the request is sent. */
const NOT_SENT = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|E\w+UNREACH|UND_ERR_CONNECT_TIMEOUT)$|CERT/;
/** The types and codes of errors within a stream that a retry would repeat. */
const REFUSALS = /invalid|authentication|permission|not_found|billing|context_length|too_large/;
/** The models that generate tokens which their replies do not show. */
const HIDES_REASONING = /(^|[/.:])(gpt-[5-9]|o\d\b|gemini)/;
const MESSAGE_CHARS_MAX = 1000;

export interface ExchangeOptions {
  isOwnStep: boolean;
  signal: AbortSignal;
  /** Receives a stream's events as they arrive, up to those that end the reply. */
  onEvent?(event: string): void;
  onHeaders(response: Response, isStream: boolean): void;
}

export class Exchange {
  readonly reply: Reply;
  /** The body or its events, except those that `onEvent` has received. */
  readonly unread: string[] = [];
  /** Set if the provider reported an error. Its class says how the step is retried. */
  failure: Error | undefined;
  /** Whether the underlying `fetch` threw. */
  isUnanswered = false;

  constructor(
    private readonly request: ModelRequest,
    private readonly attempt: Attempt,
    private readonly options: ExchangeOptions,
  ) {
    this.reply = new Reply(request.api);
  }

  /** Returns the response, whose body has been read. Throws rather than return half a reply. */
  run(): Promise<Response> {
    const { api, budget } = this.request;
    if (!api.usage) return this.send(undefined);
    return budget.spend(this.attempt, this.options, (call) => this.send(call));
  }

  private async send(call: MeteredCall | undefined): Promise<Response> {
    const { reply } = this;
    const response = await this.connect(call);
    const isJson = response.headers.get("content-type")?.includes("json");
    const isStream = response.ok && Boolean(this.request.body.stream) && !isJson;
    this.options.onHeaders(response, isStream);
    try {
      await (isStream ? this.readStream(response) : this.readBody(response));
    } finally {
      if (response.ok && call) this.charge(call, isStream);
    }
    if (!response.ok || reply.error) this.failure = this.classify(response);
    else if (!reply.isComplete && this.request.api !== RESOURCE) {
      throw new ModelError("the model's response ended before its reply was complete");
    } else if (reply.isAtLimit) await call?.refuseIfCut();
    return response;
  }

  private async connect(call: MeteredCall | undefined): Promise<Response> {
    const { signal } = this.options;
    signal.throwIfAborted();
    try {
      return await this.request.send(call?.outputLimit, signal);
    } catch (error) {
      this.isUnanswered = true;
      const code = (error as { cause?: { code?: string } } | undefined)?.cause?.code;
      if (signal.aborted || (code && !NOT_SENT.test(code))) call?.charge(undefined);
      throw error;
    }
  }

  private async readBody(response: Response): Promise<void> {
    const text = await response.text();
    this.unread.push(text);
    if (response.ok) this.reply.addBody(text);
  }

  private async readStream({ body }: Response): Promise<void> {
    const { reply, unread, options } = this;
    const chunks = new Chunks(this.attempt);
    for await (const event of body ? readEvents(body) : []) {
      const { usage, choices } = reply.addEvent(event, chunks);
      // Code that did not ask for the usage expects a choice in every event.
      if (!(usage && !choices?.length && this.request.addsUsage)) unread.push(event);
      if (reply.isOver || reply.error) break;
      // A reader may return at the reply's end, so that waits until it is charged and checked.
      if (reply.isComplete || !options.onEvent) continue;
      if (!reply.isAtLimit) for (const next of unread.splice(0)) options.onEvent(next);
    }
  }

  private charge(call: MeteredCall, isStream: boolean): void {
    const { usage, outputBytes, isComplete, id } = this.reply;
    const { body, model, conversation } = this.request;
    // Chat Completions does not report its one search.
    if (usage && body.web_search_options) usage.webSearches = 1;
    const hidden = HIDES_REASONING.test(model) ? OUTPUT_TOKENS : 0;
    const isSeen = (isStream || isComplete) && !(body.n > 1);
    call.charge(usage, isSeen ? outputBytes + hidden : Infinity);
    if (usage?.input) conversation.count(usage.input + usage.output, id);
  }

  private classify({ ok, status, headers }: Response): Error {
    const body = this.unread.at(-1) ?? "";
    const error = this.reply.error || parseObject(body)?.error;
    const text = this.request.outgoing.redact(String(error?.message ?? body));
    const message = text.slice(0, MESSAGE_CHARS_MAX) + (ok ? "" : ` (status ${status})`);
    const kind = `${error?.type} ${error?.code}`;
    const isTransient = ok
      ? !REFUSALS.test(kind)
      : [408, 409, 429].includes(status) || status >= 500;
    const shouldRetry = headers.get("x-should-retry") ?? String(isTransient);
    if (shouldRetry === "false" || kind.includes("insufficient_quota"))
      return new Permanent(message);
    const delayMs = retryAfterMs(Object.fromEntries(headers));
    const isLimited = status === 429 || delayMs !== undefined;
    return isLimited ? new RateLimited(message, delayMs) : new ModelError(message);
  }
}
