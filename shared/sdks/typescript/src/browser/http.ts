// Requests with a scoped token, which is refreshed when the server refuses it.

import { parseExact, stringifyExact } from "../exact-json.js";
import { eventDataParser } from "../sse.js";
import type { ScopeEvent } from "./wire.js";

/** The delays between them add up to several seconds, which covers a server restart. */
const ATTEMPTS_MAX = 6;
const FIRST_DELAY_MS = 250;
const DELAY_MS_MAX = 10_000;
const REQUEST_TIMEOUT_MS = 20_000;
/** The server sends a keep-alive comment every 15 seconds. */
const SILENCE_MS_MAX = 40_000;

export interface HttpOptions {
  /** The server's URL as the browser reaches it, or the path of a proxy on the page's origin. */
  url: string;
  /** Fetches a new token from your back end, always for the same task or conversation. */
  token: string | (() => string | Promise<string>);
  fetch?: (url: string, init: RequestInit) => Promise<Response>;
}

export class ScopeError extends Error {
  override name = "ScopeError";
  /** The HTTP status, if the server responded. */
  readonly status: number | undefined;
  readonly retryAfterMs: number;

  constructor(
    /** `network`, `token`, `usage`, or the server's problem type, such as `forbidden`. */
    readonly type: string,
    message: string,
    { response, ...options }: { response?: Response; cause?: unknown } = {},
  ) {
    super(message, options);
    this.status = response?.status;
    this.retryAfterMs = (Number(response?.headers.get("retry-after")) || 0) * 1000;
  }

  get isTransient(): boolean {
    const { type, status = 0 } = this;
    return type === "network" || type === "token" || [408, 429].includes(status) || status >= 500;
  }
}

export class Http {
  private readonly url: string;
  private token: Promise<string> | undefined;

  constructor(private readonly options: HttpOptions) {
    if (typeof options.url !== "string") {
      throw new ScopeError("usage", "set `url` to the URL of the Standfast server");
    }
    this.url = `${options.url.replace(/\/+$/, "")}/v1/scope`;
  }

  /** Sends a request, and repeats it after a transient error. */
  async json<T>(path: string, body?: object): Promise<T> {
    const init = body && { method: "POST", body: stringifyExact(body) };
    for (let attempt = 1; ; attempt++) {
      try {
        const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
        const { response } = await this.open(path, { ...init, signal }, "application/json");
        return parseExact((await response.text()) || "null") as T;
      } catch (cause) {
        const error = this.explain(cause);
        if (!error.isTransient || attempt === ATTEMPTS_MAX) throw error;
        await backOff(attempt, error);
      }
    }
  }

  /** Yields the events of one connection, in the batches in which they arrive. */
  async *events(query: URLSearchParams, signal: AbortSignal): AsyncGenerator<ScopeEvent[]> {
    const connection = new AbortController();
    const close = () => connection.abort();
    signal.addEventListener("abort", close);
    let silence = setTimeout(close, SILENCE_MS_MAX);
    try {
      const init = { signal: connection.signal };
      const { response, token } = await this.open(`/stream?${query}`, init, "text/event-stream");
      const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
      const parse = eventDataParser();
      while (reader) {
        const { done, value } = await reader.read();
        if (done) return;
        clearTimeout(silence);
        silence = setTimeout(close, SILENCE_MS_MAX);
        const events = parse(value).map((data) => parseExact(data) as ScopeEvent);
        if (events.some(({ type }) => type === "expired")) this.discard(token);
        if (events.length > 0) yield events;
      }
    } finally {
      clearTimeout(silence);
      signal.removeEventListener("abort", close);
      close();
    }
  }

  explain(cause: unknown): ScopeError {
    if (cause instanceof ScopeError) return cause;
    const origin = (globalThis as { location?: { origin: string } }).location?.origin;
    const message =
      `cannot reach ${this.url}. Browsers report a refused origin as a network error, so if the ` +
      `server is running, start it with \`--allow-origin ${origin ?? "ORIGIN"}\``;
    return new ScopeError("network", message, { cause });
  }

  private async open(path: string, init: RequestInit, accept: string) {
    const send = this.options.fetch ?? fetch;
    for (let canRefresh = typeof this.options.token === "function"; ; canRefresh = false) {
      const token = this.currentToken();
      const headers: Record<string, string> = { accept, authorization: `Bearer ${await token}` };
      if (init.body) headers["content-type"] = "application/json";
      const response = await send(this.url + path, { ...init, headers });
      const isExpected = response.headers.get("content-type")?.startsWith(accept);
      if (response.status === 204 || (response.ok && isExpected)) return { response, token };
      const error = await refusal(response, this.url + path);
      if (response.status === 401) this.discard(token);
      if (response.status !== 401 || !canRefresh) throw error;
    }
  }

  /** Concurrent requests share one call of the `token` function. */
  private currentToken(): Promise<string> {
    this.token ??= fetchToken(this.options.token).catch((error) => {
      this.token = undefined;
      throw error;
    });
    return this.token;
  }

  /** A late refusal of an old token must not discard its replacement. */
  private discard(token: Promise<string>): void {
    if (this.token === token) this.token = undefined;
  }
}

async function fetchToken(source: HttpOptions["token"]): Promise<string> {
  let timer: ReturnType<typeof setTimeout> | undefined;
  try {
    const timeout = new Promise<never>((_, reject) => {
      timer = setTimeout(() => reject(new Error("timed out")), REQUEST_TIMEOUT_MS);
    });
    const token = await Promise.race([typeof source === "function" ? source() : source, timeout]);
    if (typeof token === "string" && /^[\w.~+/=-]+$/.test(token.trim())) return token.trim();
    // This is often the error page of a back end that is restarting, so it counts as transient.
    throw new Error("expected only the token as a string, without JSON or quotes around it");
  } catch (cause) {
    const reason = cause instanceof Error ? cause.message : String(cause);
    throw new ScopeError("token", `the \`token\` function failed: ${reason}`, { cause });
  } finally {
    clearTimeout(timer);
  }
}

interface Problem {
  type?: string;
  detail?: string;
  errors?: { pointer: string; message: string }[];
}

async function refusal(response: Response, url: string): Promise<ScopeError> {
  const problem = (await response.json().catch(() => null)) as Problem | null;
  if (typeof problem?.type !== "string") {
    const message = `the response of ${url} (status ${response.status}) is not from Standfast`;
    return new ScopeError("", `${message}; check \`url\` and your proxy`, { response });
  }
  const details = (problem.errors ?? []).map(({ pointer, message }) => `${pointer}: ${message}`);
  const further = details.filter((it) => !problem.detail?.includes(it));
  const message = [problem.detail, ...further].join("\n  ");
  return new ScopeError(problem.type.split("/").pop() ?? "", message, { response });
}

/** Waits before a retry. The jitter spreads the reconnections after a server restart. */
export function backOff(failures: number, error?: ScopeError, signal?: AbortSignal): Promise<void> {
  const longest = Math.min(FIRST_DELAY_MS * 2 ** (failures - 1), DELAY_MS_MAX);
  const delay = (error?.retryAfterMs ?? 0) + (longest * (1 + Math.random())) / 2;
  return new Promise((resolve) => {
    const finish = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", finish);
      resolve();
    };
    const timer = setTimeout(finish, signal?.aborted ? 0 : delay);
    signal?.addEventListener("abort", finish);
  });
}
