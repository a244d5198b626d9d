// API calls: encoding, error classification and retries.

import { decode, encode } from "../codec.js";
import { ApiError, ConfigurationError, Unreachable } from "../errors.js";
import type { Schemas } from "../types.js";
import { type Address, type Endpoint, Locator } from "./address.js";
import { ProtocolMismatch } from "./protocol.js";
import { exchange, FileError, type Request, type Response } from "./request.js";
import { backoffMs, isTransient, pause, tlsAdvice } from "./retry.js";

/** How long a response may take, in addition to a call's `waitMs`. */
export const RESPONSE_MS = 30_000;
/** How long a long poll waits; below the API's limit and common proxy timeouts. */
export const LONG_POLL_MS = 25_000;
/** An outage is logged after this many retries, about three seconds. */
const QUIET_RETRIES = 5;

export interface Call {
  method: "GET" | "POST" | "PUT" | "DELETE";
  /** Unescaped path segments below `/v1`, or a complete path returned by the API. */
  path: string[] | string;
  query?: Record<string, string | number | string[] | undefined>;
  body?: unknown;
  /** Set if the caller ignores the values in a result, and so needs no permission to read them. */
  acceptsMasks?: true;
  /** The trace context of a task that the call may start. */
  traceparent?: string | undefined;
  /** Raw text or bytes to send instead of a JSON body. */
  data?: string | Uint8Array;
  /** A file to send instead of a JSON body. */
  upload?: { path: string; size: number };
  /** Writes the response to this file instead of returning it. */
  saveTo?: string;
  /** Returns the response as a `Uint8Array`. */
  returnsBytes?: boolean;
  /** Receives each value of a newline-delimited JSON response. */
  onValue?: (value: unknown) => void;
  /** Receives a response of server-sent events. */
  events?: { onOpen(): void; onEvent(data: string): void };
  key?: string | undefined;
  /** How long the API may wait before it responds. */
  waitMs?: number;
  /** Replaces `RESPONSE_MS`. */
  timeoutMs?: number;
  /** If false, the call is retried only when it certainly was not processed. */
  idempotent?: boolean;
  /** Limits the pause before each retry. */
  retryMsMax?: number;
  /** The type of the message that stands for the call on a client's WebSocket connection. */
  message?: "submit" | "results";
}

export class Http {
  readonly locator: Locator;
  private readonly health = {
    /**
     * Once a call has succeeded, the setup is right, and TLS errors or redirects mean an outage.
     */
    hasConnected: false,
    hasWarned: false,
  };
  protected readonly headers: Record<string, string> = {};

  constructor(address: Address) {
    this.locator = new Locator(address);
  }

  /** Returns a view that sends these headers instead, and shares all other state. */
  withHeaders(headers: Record<string, string>): Http {
    return Object.create(this, { headers: { value: headers } });
  }

  /** Sends a call without retries. Returns the decoded response, or `undefined` for a 204. */
  async once<T>(call: Call, signal?: AbortSignal): Promise<T> {
    const endpoint = await this.locator.endpoint();
    const request = requestOf(endpoint, call, signal);
    request.headers = { ...request.headers, ...this.headers };
    const response = await this.exchange(endpoint, request);
    if (response.status === 401) {
      this.locator.invalidate();
      const { headers } = await this.locator.endpoint();
      if (headers.Authorization !== endpoint.headers.Authorization) return this.once(call, signal);
    }
    if (response.status >= 300) throw this.rejection(endpoint, response);
    let value: unknown;
    if (call.returnsBytes) value = new Uint8Array(response.body);
    else if (response.status !== 204 && !call.onValue && !call.events && !call.saveTo) {
      value = objectOf(response);
      if (!value) throw this.rejection(endpoint, response);
    }
    this.noteSuccess();
    return value as T;
  }

  /** Sends a call, and retries transient errors for `patienceMs`. */
  async send<T>(call: Call, patienceMs: number, signal?: AbortSignal): Promise<T> {
    const deadline = performance.now() + patienceMs;
    for (let retries = 0; ; retries++) {
      try {
        return await this.once<T>(call, signal);
      } catch (error) {
        signal?.throwIfAborted();
        const delay = Math.min(backoffMs(retries, error), call.retryMsMax ?? Infinity);
        const mayRetry = call.idempotent === false ? wasNotProcessed(error) : isTransient(error);
        if (!mayRetry || performance.now() + delay > deadline) throw error;
        if (retries >= QUIET_RETRIES) this.warn(error);
        await pause(delay, signal);
      }
    }
  }

  /** Logs an outage once. */
  warn(error: unknown): void {
    if (!this.health.hasWarned) console.warn(`standfast: ${(error as Error).message}; retrying`);
    this.health.hasWarned = true;
  }

  protected noteSuccess(): void {
    this.health.hasConnected = true;
    this.health.hasWarned = false;
  }

  protected async exchange({ origin }: Endpoint, request: Request): Promise<Response> {
    try {
      const response = await exchange(origin, request);
      if (response.status === 417) return await exchange(origin, { ...request, skipExpect: true });
      if (response.status !== 307 && response.status !== 308) return response;
      const target = new URL(response.location ?? "", origin.origin + request.path);
      if (target.origin !== origin.origin) return response; // the token stays with its server
      return await exchange(origin, { ...request, path: target.pathname + target.search });
    } catch (error) {
      request.signal?.throwIfAborted();
      if (error instanceof FileError || error instanceof ProtocolMismatch) throw error;
      this.locator.invalidate();
      const cause = error as NodeJS.ErrnoException;
      const message = `cannot reach ${origin.origin}: ${cause.message.trim() || cause.code}`;
      const isNotHttp = cause.code?.startsWith("HPE_");
      const advice = isNotHttp ? "check the URL's scheme and port" : tlsAdvice(cause);
      if (!advice || this.health.hasConnected) throw new Unreachable(message, { cause });
      throw new ConfigurationError(`${message}; ${advice}`, { cause });
    }
  }

  private rejection({ origin }: Endpoint, response: Response): Error {
    const { status, location } = response;
    const problem = objectOf(response) as Schemas["Problem"] | undefined;
    const isOurs = typeof problem?.type === "string" && /\/[a-z_]+$/.test(problem.type);
    if (isOurs && problem.type.endsWith("/protocol_mismatch"))
      return new ProtocolMismatch(problem.detail);
    if (isOurs) return ApiError.of(status, problem);
    if (status === 413) {
      const detail = `the request is too large for the proxy at ${origin.origin}; raise its limit`;
      return new ApiError(status, { detail });
    }
    this.locator.invalidate();
    const detail = location
      ? `${origin.origin} redirects to ${location.split("?")[0]}; set \`url\` to the API's address`
      : `${origin.origin} returned status ${status}, but not a Standfast response`;
    const isSetup = status < 400 || [400, 401, 403, 407].includes(status);
    if (isSetup && !this.health.hasConnected) return new ConfigurationError(detail);
    return new ApiError(status, { detail });
  }
}

/** Returns the longest time that a call may go without traffic. */
export function timeoutOf({ timeoutMs = RESPONSE_MS, waitMs = 0 }: Call): number {
  return timeoutMs + waitMs;
}

function requestOf(endpoint: Endpoint, call: Call, signal: AbortSignal | undefined): Request {
  const { data, onValue, waitMs = 0 } = call;
  const headers = { ...endpoint.headers };
  if (call.traceparent) headers.traceparent = call.traceparent;
  if (call.acceptsMasks) headers["standfast-reveal"] = "false";
  if (call.key) headers["Idempotency-Key"] = keyHeader(call.key);
  if (typeof data === "string") headers["Content-Type"] = "text/plain; charset=utf-8";
  else if (data || call.upload) headers["Content-Type"] = "application/octet-stream";
  else if (call.body !== undefined) headers["Content-Type"] = "application/json";
  const body = data ?? (call.body === undefined ? undefined : encode(call.body, "request"));
  return {
    method: call.method,
    path: endpoint.prefix + pathOf(call),
    headers,
    body: typeof body === "string" ? Buffer.from(body) : body,
    timeoutMs: timeoutOf(call),
    isLong: waitMs > 0,
    signal,
    events: call.events,
    upload: call.upload,
    saveTo: call.saveTo,
    onLine: onValue && ((line) => onValue(decode(line))),
  };
}

function pathOf({ path, query }: Call): string {
  const base = typeof path === "string" ? path : `/v1/${path.map(encodeURIComponent).join("/")}`;
  if (!query) return base;
  const parameters = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (value === undefined) continue;
    for (const one of [value].flat()) parameters.append(name, String(one));
  }
  return `${base}?${parameters}`;
}

/** Returns the key's UTF-8 bytes in the Latin-1 form in which Node.js writes headers. */
function keyHeader(key: string): string {
  if (/[\p{Cc}\p{Cs}]/u.test(key.trim())) {
    throw new TypeError("key: expected text without control characters or lone surrogates");
  }
  return Buffer.from(key.trim()).toString("latin1");
}

function objectOf({ body }: Response): object | undefined {
  try {
    const value = decode(new TextDecoder().decode(body));
    return typeof value === "object" && value !== null ? value : undefined;
  } catch {
    return undefined;
  }
}

function wasNotProcessed(error: unknown): boolean {
  if (error instanceof ApiError) return error.passes && [404, 429, 503].includes(error.status);
  const { cause } = error as { cause?: { code?: string } };
  return cause?.code === "ECONNREFUSED" || cause?.code === "ENOENT";
}
