// Moves the submissions and waits of a busy client from HTTP to one WebSocket connection.

import { performance } from "node:perf_hooks";
import type { WebSocket } from "ws";
import type { Endpoint } from "../transport/address.js";
import { Channel, type RequestEnd, type RequestTerms } from "../transport/channel.js";
import { IDLE_MS } from "../transport/request.js";
import { loadWebSocket } from "../transport/websocket.js";

/** The HTTP requests without an idle period between them after which a connection is opened. */
export const BUSY_REQUESTS = 8;
/** How long after a failure no connection is opened. Doubles with each failure in a row. */
const REOPEN_MS = 2000;
const REOPEN_MS_MAX = 120_000;
/** Keeps a request with a large input from delaying the others. */
const REQUEST_BYTES_MAX = 1 << 20;
/** Further requests use HTTP. The API's limit is twice that, and counts cancelled ones briefly. */
const OPEN_REQUESTS_MAX = 512;

export interface ClientRequest extends RequestTerms {
  type: "submit" | "results";
  headers: Record<string, string>;
  body: unknown;
}

/** Its fields are truly private, so that logging a client does not reveal the token. */
export class ClientSocket {
  #channel: ClientChannel | undefined;
  /** The endpoint of the connection that is open or opening. */
  #endpoint: Endpoint | undefined;
  #requests = 0;
  #lastRequestAt = 0;
  #failures = 0;
  #reopenAt = 0;

  /** Sends a request. Returns `undefined` if HTTP must be used instead. */
  request(endpoint: Endpoint, request: ClientRequest): Promise<unknown> | undefined {
    return endpoint === this.#endpoint ? this.#channel?.request(request) : undefined;
  }

  /** Notes that a request has succeeded over HTTP, and opens a connection if the client is busy. */
  noteRequest(endpoint: Endpoint): void {
    const now = performance.now();
    this.#requests = now - this.#lastRequestAt > IDLE_MS ? 1 : this.#requests + 1;
    this.#lastRequestAt = now;
    const isDue = this.#requests >= BUSY_REQUESTS && now >= this.#reopenAt;
    if (isDue && endpoint !== this.#endpoint) void this.#serve(endpoint);
  }

  /** A connection to an earlier endpoint gets no more requests, and so closes once it is idle. */
  async #serve(endpoint: Endpoint): Promise<void> {
    this.#endpoint = endpoint;
    this.#channel = undefined;
    let channel: ClientChannel | undefined;
    try {
      // Only Node.js lets `ws` open a socket that does not keep the process alive.
      const isNode = !process.versions.bun && !process.versions.deno;
      const Socket = isNode ? await loadWebSocket() : undefined;
      if (this.#endpoint !== endpoint) return;
      this.#channel = channel = Socket && new ClientChannel(Socket, endpoint);
      await channel?.closed;
    } catch {
      // HTTP reports whatever is wrong with the endpoint.
    }
    if (this.#endpoint !== endpoint) return;
    this.#endpoint = this.#channel = undefined;
    this.#requests = 0;
    if (channel?.hasResponded) this.#failures = 0;
    if (channel?.wasIdle) return;
    const delayMs = Math.min(REOPEN_MS * 2 ** this.#failures++, REOPEN_MS_MAX);
    this.#reopenAt = performance.now() + delayMs;
  }
}

/** Keeps the process alive only while it has open requests, by means of its ticker. */
class ClientChannel extends Channel<never> {
  hasResponded = false;
  /** Whether it was closed for lack of requests. */
  wasIdle = false;
  /** Absent until the connection is open. */
  private usedAt: number | undefined;

  constructor(Socket: typeof WebSocket, endpoint: Endpoint) {
    super(Socket, endpoint, {
      path: "/v1/connect",
      requestBytesMax: REQUEST_BYTES_MAX,
      finishRequest: (request) => void request.on("socket", (socket) => socket.unref()).end(),
    });
    this.ticker.unref();
  }

  request(request: ClientRequest): Promise<unknown> | undefined {
    this.closeIfIdle(); // A frozen process has had no ticks, and its peer may be gone.
    const isOpen = this.usedAt !== undefined && !this.isClosed;
    if (!isOpen || this.openRequests >= OPEN_REQUESTS_MAX) return undefined;
    const { type, headers, body } = request;
    const response = this.exchange({ type, id: 0, headers, body }, request);
    if (response) this.ticker.ref();
    return response;
  }

  protected onOpen(): void {
    this.usedAt = performance.now();
  }

  protected onMessage(): void {}

  protected onTick(): void {
    this.closeIfIdle();
  }

  protected override onRequestEnd(id: number, end: RequestEnd): void {
    this.usedAt = performance.now();
    if (this.openRequests === 0) this.ticker.unref();
    if (end === "answered") this.hasResponded = true;
    else if (end === "aborted") this.send({ type: "cancel", id });
    // The API sends no pings here, so a timeout is the only sign of a dead connection.
    else this.close(new Error("the API stopped responding"));
  }

  private closeIfIdle(): void {
    if (this.openRequests > 0 || performance.now() - (this.usedAt ?? Infinity) < IDLE_MS) return;
    this.wasIdle = true;
    this.close();
  }
}
