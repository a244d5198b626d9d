// A WebSocket connection to the API: lines of JSON in frames, and requests with their responses.

import type { ClientOptions, WebSocket } from "ws";
import { decode, encode } from "../codec.js";
import { ApiError, Unreachable } from "../errors.js";
import { clearInterval, setImmediate, setInterval } from "../real-timers.js";
import { TransientMap } from "../transient.js";
import type { Schemas } from "../types.js";
import type { Endpoint } from "./address.js";

/** Further messages go into a new frame. */
const FRAME_CHARS_MAX = 1 << 20;
/** The largest frame that the API sends. */
const FRAME_BYTES_MAX = 32 << 20;
const HANDSHAKE_MS = 5000;
/** Timeouts count ticks rather than time, so that a blocked event loop does not trigger them. */
const TICK_MS = 1000;

type CommonMessage =
  | { type: "line"; id: number; body: unknown }
  | { type: "response"; id: number; status: number; body: object }
  | { type: "error"; status: number; body: Schemas["Problem"] };

export interface ChannelOptions extends Pick<ClientOptions, "finishRequest"> {
  path: string;
  /** A larger request uses HTTP, so that it does not delay the others. */
  requestBytesMax: number;
}

export interface RequestTerms {
  /** The longest time without a message about the request. */
  timeoutMs: number;
  signal?: AbortSignal | undefined;
  /** Receives each value that precedes the response. */
  onValue?: ((value: unknown) => void) | undefined;
}

/** Why a request has ended. After `aborted` and `timed_out`, the API may still be running it. */
export type RequestEnd = "answered" | "aborted" | "timed_out";

interface Pending extends PromiseWithResolvers<unknown> {
  terms: RequestTerms;
  silentMs: number;
  abort: (() => void) | undefined;
}

export abstract class Channel<Message extends { type: string }> {
  /** Resolves with the reason. No method of a subclass is called after that. */
  readonly closed: Promise<Error>;
  protected isClosed = false;
  protected readonly ticker: NodeJS.Timeout;
  /** The time since the last frame. */
  protected silentMs = 0;

  private readonly socket: WebSocket;
  private readonly requestBytesMax: number;
  private readonly pending = new TransientMap<number, Pending>();
  private onClosed: (reason: Error) => void = () => {};
  private nextId = 0;
  private frame = "";

  constructor(
    Socket: typeof WebSocket,
    { origin, prefix, headers }: Endpoint,
    { path, requestBytesMax, ...options }: ChannelOptions,
  ) {
    this.closed = new Promise((resolve) => {
      this.onClosed = resolve;
    });
    this.requestBytesMax = requestBytesMax;
    const url = origin.origin.replace("http", "ws") + prefix + path;
    const limits = { handshakeTimeout: HANDSHAKE_MS, maxPayload: FRAME_BYTES_MAX };
    this.socket = new Socket(url, { headers, perMessageDeflate: false, ...limits, ...options })
      .on("open", () => this.onOpen())
      .on("message", (data) => this.receive(data.toString()))
      .on("error", (error) => this.close(error))
      .on("close", () => this.close());
    this.ticker = setInterval(() => this.tick(), TICK_MS);
  }

  close(reason = new Error("the connection was closed")): void {
    if (this.isClosed) return;
    this.isClosed = true;
    clearInterval(this.ticker);
    this.socket.close(1000);
    this.socket.terminate(); // a dead peer would never complete the closing handshake
    const message = `lost the connection to the API: ${reason.message}`;
    for (const [id] of this.pending) this.take(id)?.reject(new Unreachable(message));
    this.onClosed(reason);
  }

  protected abstract onOpen(): void;
  protected abstract onMessage(message: Message): void;
  protected abstract onTick(): void;
  protected onRequestEnd?(id: number, end: RequestEnd): void;

  protected get openRequests(): number {
    return this.pending.size;
  }

  /** Assigns an ID to a message and sends it. Returns `undefined` if it is too large. */
  protected exchange(
    message: { type: string; id: number } & Record<string, unknown>,
    terms: RequestTerms,
  ): Promise<unknown> | undefined {
    const { signal } = terms;
    signal?.throwIfAborted();
    const id = this.nextId++;
    message.id = id;
    const line = encode(message, message.type);
    const mayBeLarge = line.length * 3 > this.requestBytesMax;
    if (mayBeLarge && Buffer.byteLength(line) > this.requestBytesMax) return undefined;
    this.write(line);
    const { promise, resolve, reject } = Promise.withResolvers<unknown>();
    const abort = signal && (() => this.end(id, "aborted")?.reject(signal.reason));
    if (abort) signal.addEventListener("abort", abort);
    this.pending.set(id, { promise, resolve, reject, terms, silentMs: 0, abort });
    return promise;
  }

  protected send(message: object): void {
    this.write(encode(message, "message"));
  }

  /** Messages written in one turn of the event loop share a frame. */
  private write(line: string): void {
    if (this.frame === "") setImmediate(() => this.flush());
    this.frame += this.frame === "" ? line : `\n${line}`;
    if (this.frame.length > FRAME_CHARS_MAX) this.flush();
  }

  private flush(): void {
    if (this.frame !== "" && !this.isClosed) this.socket.send(this.frame);
    this.frame = "";
  }

  private receive(frame: string): void {
    this.silentMs = 0;
    try {
      for (const line of frame.split("\n")) {
        if (line !== "" && !this.isClosed) this.dispatch(decode(line) as CommonMessage);
      }
    } catch (error) {
      this.close(error as Error);
    }
  }

  private dispatch(message: CommonMessage): void {
    switch (message.type) {
      case "response": {
        const { id, status, body } = message;
        const request = this.end(id, "answered");
        if (status < 300) request?.resolve(body);
        else request?.reject(ApiError.of(status, body));
        break;
      }
      case "line": {
        const request = this.pending.get(message.id);
        if (request) request.silentMs = 0;
        request?.terms.onValue?.(message.body);
        break;
      }
      case "error":
        this.close(new ApiError(message.status, message.body));
        break;
      default:
        this.onMessage(message);
    }
  }

  private tick(): void {
    this.silentMs += TICK_MS;
    this.onTick();
    for (const [id, request] of this.pending) {
      request.silentMs += TICK_MS;
      if (request.silentMs <= request.terms.timeoutMs) continue;
      this.end(id, "timed_out")?.reject(new Unreachable("a request to the API timed out"));
    }
  }

  private end(id: number, end: RequestEnd): Pending | undefined {
    const request = this.take(id);
    if (request) this.onRequestEnd?.(id, end);
    return request;
  }

  private take(id: number): Pending | undefined {
    const request = this.pending.get(id);
    this.pending.delete(id);
    if (request?.abort) request.terms.signal?.removeEventListener("abort", request.abort);
    return request;
  }
}
