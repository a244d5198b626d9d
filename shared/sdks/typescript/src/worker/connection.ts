// One WebSocket connection of a worker: claims, credit and liveness.

import type { WebSocket } from "ws";
import type { Endpoint } from "../transport/address.js";
import { Channel } from "../transport/channel.js";
import type { Schemas } from "../types.js";
import type { AttemptRequest } from "./running-attempt.js";

/** A larger request uses HTTP, so that it does not delay heartbeats. */
const REQUEST_BYTES_MAX = 4 << 20;
/** Three missed pings mean that the connection is dead. */
const SILENCE_MS = 15_000;

export interface AttemptId {
  task: string;
  step: string;
  attempt: number;
}

type ServerMessage =
  | { type: "welcome" | "ping" | "drained" }
  | { type: "claim"; claim: Schemas["Claim"]; clock_ms: number }
  | ({ type: "cancel" } & AttemptId);

export interface ConnectionListener {
  hello(): { body: Schemas["Announce"]; attempts: AttemptId[] };
  onWelcome(): void;
  onClaim(claim: Schemas["Claim"], requestedAt: number): void;
  onCancel(attempt: AttemptId): void;
  onDrained(): void;
}

export class Connection extends Channel<ServerMessage> {
  wasWelcomed = false;
  isDrained = false;
  /** The number of claims that the API may still push. */
  credit = 0;

  constructor(
    Socket: typeof WebSocket,
    endpoint: Endpoint,
    private readonly listener: ConnectionListener,
  ) {
    super(Socket, endpoint, { path: "/v1/workers/connect", requestBytesMax: REQUEST_BYTES_MAX });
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
    const { type, name, body, release } = request;
    const response = this.exchange({ type, id: 0, task, step, name, body, release }, request);
    if (response && release) this.credit++;
    return response;
  }

  /** Asks the API to push no more claims. */
  drain(): void {
    if (this.isOpen) this.send({ type: "drain" });
    else this.close();
  }

  protected onOpen(): void {
    this.send({ type: "hello", ...this.listener.hello(), clock_ms: clock() });
  }

  protected onMessage(message: ServerMessage): void {
    switch (message.type) {
      case "claim":
        this.credit--;
        this.listener.onClaim(message.claim, message.clock_ms);
        break;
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
    }
  }

  protected onTick(): void {
    if (this.silentMs > SILENCE_MS) this.close(new Error("the API stopped responding"));
  }
}

function clock(): number {
  return Math.floor(performance.now());
}
