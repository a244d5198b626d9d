// One WebSocket connection of a worker: framing, requests and liveness.

import type { WebSocket } from "ws";
import { decode, encode } from "../codec.js";
import { ApiError, Unreachable } from "../errors.js";
import { TransientMap } from "../transient.js";
import type { Endpoint } from "../transport/address.js";
import type { Schemas } from "../types.js";
import type { AttemptRequest } from "./running-attempt.js";

/** Further messages go into a new frame. */
const FRAME_CHARS_MAX = 1 << 20;
/** The largest frame that the API sends. */
const FRAME_BYTES_MAX = 32 << 20;
/** A larger request uses HTTP, so that it does not delay heartbeats. */
const REQUEST_BYTES_MAX = 4 << 20;
const HANDSHAKE_MS = 5000;
/** Three missed pings mean that the connection is dead. */
const SILENCE_MS = 15_000;
/** Timeouts count ticks rather than time, so that a blocked event loop does not trigger them. */
const TICK_MS = 1000;

export interface AttemptId {
  task: string;
  step: string;
  attempt: number;
}

type ServerMessage =
  | { type: "welcome" | "ping" | "drained" }
  | { type: "claim"; claim: Schemas["Claim"]; clock_ms: number }
  | { type: "response"; id: number; status: number; body: object }
  | ({ type: "cancel" } & AttemptId)
  | { type: "error"; status: number; body: Schemas["Problem"] };

export interface ConnectionListener {
  hello(): { body: Schemas["Announce"]; attempts: AttemptId[] };
  onWelcome(): void;
  onClaim(claim: Schemas["Claim"], requestedAt: number): void;
  onCancel(attempt: AttemptId): void;
  onDrained(): void;
}

interface Pending {
  remainingMs: number;
  resolve(body: unknown): void;
  reject(error: Error): void;
}

export class Connection {
  /** Resolves with the reason. The listener is not called after that. */
  readonly closed: Promise<Error>;
  wasWelcomed = false;
  isDrained = false;
  /** The number of claims that the API may still push. */
  credit = 0;

  private readonly socket: WebSocket;
  private readonly ticker = setInterval(() => this.tick(), TICK_MS);
  private readonly pending = new TransientMap<number, Pending>();
  private onClosed: (reason: Error) => void = () => {};
  private isClosed = false;
  private nextId = 0;
  private frame = "";
  private silentMs = 0;

  constructor(
    Socket: typeof WebSocket,
    { origin, prefix, headers }: Endpoint,
    private readonly listener: ConnectionListener,
  ) {
    this.closed = new Promise((resolve) => {
      this.onClosed = resolve;
    });
    const url = `${origin.origin.replace("http", "ws")}${prefix}/v1/workers/connect`;
    const limits = { handshakeTimeout: HANDSHAKE_MS, maxPayload: FRAME_BYTES_MAX };
    this.socket = new Socket(url, { headers, perMessageDeflate: false, ...limits })
      .on("open", () => this.send({ type: "hello", ...listener.hello(), clock_ms: clock() }))
      .on("message", (data) => this.receive(data.toString()))
      .on("error", (error) => this.close(error))
      .on("close", () => this.close());
  }

  get isOpen(): boolean {
    return this.wasWelcomed && !this.isClosed;
  }

  /** Raises the API's credit to the number of free slots. */
  offer(freeSlots: number): void {
    if (!this.isOpen || freeSlots <= this.credit) return;
    this.send({ type: "credit", slots: freeSlots - this.credit });
    this.credit = freeSlots;
  }

  /** Reports a changing limit of slots, which the API only displays. */
  reportLimit(slots: number): void {
    if (this.isOpen) this.send({ type: "concurrency", slots });
  }

  /** Sends a request. Returns `undefined` if HTTP must be used instead. */
  request({ task, step }: AttemptId, request: AttemptRequest): Promise<unknown> | undefined {
    if (!this.isOpen) return undefined;
    const { type, body, release, timeoutMs } = request;
    const id = this.nextId++;
    const line = encode({ type, id, task, step, body, release }, type);
    const mayBeLarge = line.length * 3 > REQUEST_BYTES_MAX;
    if (mayBeLarge && Buffer.byteLength(line) > REQUEST_BYTES_MAX) return undefined;
    if (release) this.credit++;
    this.write(line);
    return new Promise((resolve, reject) => {
      this.pending.set(id, { remainingMs: timeoutMs, resolve, reject });
    });
  }

  /** Asks the API to push no more claims. */
  drain(): void {
    if (this.isOpen) this.send({ type: "drain" });
    else this.close();
  }

  close(reason = new Error("the connection was closed")): void {
    if (this.isClosed) return;
    this.isClosed = true;
    clearInterval(this.ticker);
    this.socket.close(1000);
    this.socket.terminate(); // a dead peer would never complete the closing handshake
    const lost = new Unreachable(`lost the connection to the API: ${reason.message}`);
    for (const [, { reject }] of this.pending) reject(lost);
    this.onClosed(reason);
  }

  private send(message: object): void {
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
        if (line !== "" && !this.isClosed) this.dispatch(decode(line) as ServerMessage);
      }
    } catch (error) {
      this.close(error as Error);
    }
  }

  private dispatch(message: ServerMessage): void {
    switch (message.type) {
      case "claim":
        this.credit--;
        this.listener.onClaim(message.claim, message.clock_ms);
        break;
      case "response": {
        const { id, status, body } = message;
        if (status < 300) this.pending.get(id)?.resolve(body);
        else this.pending.get(id)?.reject(new ApiError(status, body));
        this.pending.delete(id);
        break;
      }
      case "welcome":
        this.wasWelcomed = true;
        this.listener.onWelcome();
        break;
      case "cancel":
        this.listener.onCancel(message);
        break;
      case "ping":
        this.send({ type: "pong", clock_ms: clock() });
        break;
      case "drained":
        this.isDrained = true;
        this.listener.onDrained();
        break;
      case "error":
        this.close(new ApiError(message.status, message.body));
    }
  }

  private tick(): void {
    this.silentMs += TICK_MS;
    if (this.silentMs > SILENCE_MS) this.close(new Error("the API stopped responding"));
    for (const [id, request] of this.pending) {
      request.remainingMs -= TICK_MS;
      if (request.remainingMs >= 0) continue;
      this.pending.delete(id);
      request.reject(new Unreachable("a request to the API timed out"));
    }
  }
}

function clock(): number {
  return Math.floor(performance.now());
}
