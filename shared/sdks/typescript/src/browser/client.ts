// The commands of a scoped token, and a store that follows its stream.

import { backOff, Http, type HttpOptions, type ScopeError } from "./http.js";
import { INITIAL_STATE, reduce, type ScopeState } from "./state.js";
import type { ScopeAnswer, ScopeSnapshot } from "./wire.js";

export interface ScopedClientOptions extends HttpOptions {
  /** The first message to load. The default is the start of the conversation. */
  fromTurn?: number;
}

/** A client for one task or conversation. It is connected while it has subscribers. */
export class ScopedClient<Values = Record<string, unknown>> {
  private readonly http: Http;
  private readonly listeners = new Set<() => void>();
  private state = INITIAL_STATE;
  /** Where the stream continues. It changes together with `state`. */
  private position: Record<string, string>;
  private connection: AbortController | undefined;
  private lastSend: Promise<unknown> = Promise.resolve();

  constructor(options: ScopedClientOptions) {
    this.http = new Http(options);
    this.position = options.fromTurn ? { from: String(options.fromTurn) } : {};
  }

  /** Calls `listener` after each change of the state. Returns a function that unsubscribes. */
  readonly subscribe = (listener: () => void): (() => void) => {
    const own = () => listener();
    this.listeners.add(own);
    this.connect();
    return () => {
      this.listeners.delete(own);
      // React often subscribes again at once.
      queueMicrotask(() => this.disconnectIfUnused());
    };
  };

  /** Returns the same object until the state changes. */
  readonly getSnapshot = (): ScopeState<Values> => this.state as ScopeState<Values>;

  /** Returns the empty state, for server rendering and hydration. */
  readonly getServerSnapshot = (): ScopeState<Values> => INITIAL_STATE as ScopeState<Values>;

  /** Reads the status, values and requests once, without a stream. */
  read(): Promise<ScopeSnapshot<Values>> {
    return this.http.json("");
  }

  /** Sends a message to the conversation, and returns the number of its turn. */
  async send(message: unknown, { id = randomId() }: { id?: string } = {}): Promise<number> {
    return (await this.sendInOrder({ message, id })).turn;
  }

  /** Sends one of the token's `signals` to the task. */
  async signal(name: string, payload: unknown = null, { id = randomId() } = {}): Promise<void> {
    await this.sendInOrder({ signal: name, message: payload, id });
  }

  /** Cancels the task, or stops one turn of a conversation. Returns false if that had ended. */
  async stop(turn?: number): Promise<boolean> {
    return (await this.http.json<{ stopped: boolean }>("/stop", { turn })).stopped;
  }

  /** Answers the request with this ID. `respond` and `modify` need an `input`. */
  async answer(
    request: string,
    answer: ScopeAnswer,
    { input, note }: { input?: unknown; note?: string | undefined } = {},
  ): Promise<void> {
    await this.http.json("/answers", { request, answer, input, note });
  }

  /** A later message must not overtake one that is being retried. */
  private sendInOrder(body: object): Promise<{ turn: number }> {
    // The cause of a failed connection may be gone, for example after the user has signed in.
    this.connect();
    const sent = this.lastSend.then(() => this.http.json<{ turn: number }>("/messages", body));
    this.lastSend = sent.catch(() => {});
    return sent;
  }

  private connect(): void {
    if (this.connection || this.listeners.size === 0) return;
    this.connection = new AbortController();
    if (this.state.error) this.update({ connection: "connecting", error: undefined });
    void this.follow(this.connection.signal);
  }

  private disconnectIfUnused(): void {
    if (this.listeners.size > 0) return;
    this.connection?.abort();
    this.connection = undefined;
    if (this.state.connection === "live") this.update({ connection: "connecting" });
  }

  private async follow(signal: AbortSignal): Promise<void> {
    for (let failures = 0; !signal.aborted; failures++) {
      let error: ScopeError | undefined;
      let hasExpired = false;
      try {
        for await (const events of this.http.events(new URLSearchParams(this.position), signal)) {
          if (signal.aborted) return;
          for (const event of events) {
            if ("id" in event) this.position = { after: event.id };
            if (event.type === "synced") failures = 0;
            hasExpired = event.type === "expired";
          }
          this.update(events.reduce(reduce, this.state));
        }
      } catch (cause) {
        error = this.http.explain(cause);
      }
      if (signal.aborted) return;
      if (error && !error.isTransient) {
        this.connection = undefined;
        return this.update({ connection: "failed", error });
      }
      if (!hasExpired) this.update({ connection: "reconnecting", error });
      await backOff(failures, error, signal);
    }
  }

  private update(changes: Partial<ScopeState>): void {
    this.state = { ...this.state, ...changes };
    // In its own microtask, a listener's exception is reported without breaking the stream.
    for (const listener of this.listeners) {
      queueMicrotask(() => this.listeners.has(listener) && listener());
    }
  }
}

/** `crypto.randomUUID` is missing on pages without HTTPS. */
function randomId(): string {
  return Array.from(crypto.getRandomValues(new Uint32Array(4)), (it) => it.toString(36)).join("-");
}
