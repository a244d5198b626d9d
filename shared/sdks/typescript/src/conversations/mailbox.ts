// The requests of one conversation.

import type { Connection } from "../client/connection.js";
import { PublishedReader } from "../client/published.js";
import { readEvents, type StreamEvent } from "../client/stream.js";
import { createToken, type TokenOptions } from "../client/tokens.js";
import { ApiError, TaskCancelled } from "../errors.js";
import { checkOptions } from "../options.js";
import { activeTraceparent } from "../tracing.js";
import { type Call, LONG_POLL_MS } from "../transport/http.js";
import type { Schemas } from "../types.js";
import { unpack } from "../values/unpack.js";

export interface ConversationStreamOptions {
  /** The `id` of the last event that you have. */
  after?: string | undefined;
  /** The first turn. The default is the first since the conversation was last closed. */
  fromTurn?: number | undefined;
  /** Throws the signal's reason when it is aborted. */
  signal?: AbortSignal | undefined;
}

type TurnEvent<Event> = Event extends unknown ? Omit<Event, "id" | "task"> : never;

/** An event of a conversation's stream. */
export type ConversationEvent<Message = unknown, Chunk = unknown> = {
  /** Pass it as `after` to resume the stream. */
  id: string;
  turn: number;
} & (
  | { type: "message"; message: Schemas["MessageView"] & { payload: Message } }
  | TurnEvent<StreamEvent<Chunk>>
  /** Discard this turn and all later ones, because they run again. */
  | { type: "rewind" }
  | { type: "closed" }
);

/** Identifies a message. Numbers start again after a purge. */
export interface MessageRef {
  number: number;
  id: string;
}

export class Mailbox {
  constructor(
    readonly connection: Connection,
    readonly name: string,
    readonly key: string,
    private readonly owner: string | undefined,
  ) {}

  get showCommand(): string {
    const scope = Object.entries({ tenant: this.connection.delegation.tenant, owner: this.owner });
    const flags = scope.map(([name, value]) => (value ? ` --${name} ${value}` : "")).join("");
    return `standfast conversation show ${this.name} ${JSON.stringify(this.key)}${flags}`;
  }

  /** Validates and stores a message after those that this client has sent, even if none is awaited. */
  async send(body: object, validate: () => unknown): Promise<Schemas["MessageResponse"]> {
    const { sending } = this.connection;
    const address = JSON.stringify([this.name, this.key, this.owner]);
    const startedAt = performance.now();
    const store = async () => {
      await validate();
      const patienceMs = this.connection.patienceMs - (performance.now() - startedAt);
      return this.post<Schemas["MessageResponse"]>("messages", body, patienceMs);
    };
    const sent = sending.get(address)?.then(store, store) ?? store();
    sending.set(address, sent);
    try {
      return await sent;
    } finally {
      if (sending.get(address) === sent) sending.delete(address);
    }
  }

  state(): Promise<Schemas["ConversationState"]> {
    return this.get(this.call(["state"]));
  }

  published(): PublishedReader {
    return new PublishedReader(this.connection, () => this.call(["published"]));
  }

  /** `fields` are the options of the turns that the token starts. */
  async token(fields: object, options: TokenOptions): Promise<string> {
    const { name: conversation, key, owner } = this;
    // The holder can read them, so a token that starts no turns has none.
    const scope = {
      conversation,
      key,
      owner,
      ...(options.can?.includes("send") && { options: fields }),
    };
    return (await createToken(this.connection, scope, options)).token;
  }

  info(): Promise<Schemas["ConversationView"] | undefined> {
    return this.get<Schemas["ConversationView"]>(this.call([])).catch((error) => {
      if (error instanceof ApiError && error.type === "not_found") return undefined;
      throw error;
    });
  }

  async stop(number: number | undefined): Promise<boolean> {
    const turn = number ?? (await this.info())?.turn?.number;
    if (turn === undefined) return false;
    return (await this.post<Schemas["StopTurnResponse"]>("stop", { turn })).stopped;
  }

  async close(): Promise<boolean> {
    const info = await this.info();
    if (!info || info.status === "closed") return false;
    await this.post("close", { through: info.last_message });
    return true;
  }

  async *stream<Message, Chunk>(options: ConversationStreamOptions) {
    checkOptions(options, ["after", "fromTurn", "signal"]);
    const { after, fromTurn, signal } = options;
    const { http, patienceMs } = this.connection;
    const call = this.call(["stream"], { from: fromTurn, after });
    const source = { call, last: "closed", name: `conversation ${this.name}` };
    const events = readEvents<ConversationEvent<Message, Chunk>>(http, patienceMs, source, signal);
    for await (const event of events) {
      if (event.type === "message")
        event.message.payload = unpack(event.message.payload, "message");
      yield event;
    }
  }

  /** Waits until a message has reached a turn, and returns that turn's task. */
  async task(sent: MessageRef, signal: AbortSignal | undefined): Promise<string> {
    for (;;) {
      const task = await this.findTask(sent, LONG_POLL_MS, signal);
      if (task) return task;
    }
  }

  /** Replaces a message, and runs its turn and all later ones again. */
  async edit(sent: MessageRef, message: unknown): Promise<Schemas["RewindPlan"]> {
    const task = await this.task(sent, undefined);
    if ((await this.message(sent, 0)).status === "steered") {
      const detail = `message ${sent.number} has steered another turn, so it cannot be edited`;
      throw new ApiError(409, { type: "not_applicable", detail });
    }
    const { client } = this.connection;
    const preview = await client.rewindPlan(task, { input: { message } });
    await client.rewind(task, { input: { message }, digest: preview.digest });
    return preview;
  }

  async findTask(
    sent: MessageRef,
    waitMs: number,
    signal?: AbortSignal,
  ): Promise<string | undefined> {
    return (await this.message(sent, waitMs, signal)).task ?? undefined;
  }

  private async message(
    { number, id }: MessageRef,
    waitMs: number,
    signal?: AbortSignal,
  ): Promise<Schemas["MessageView"]> {
    const call = this.call(["messages"], { from: number, count: 1, wait_ms: waitMs });
    const [message] = (await this.get<Schemas["MessagePage"]>({ ...call, waitMs }, signal))
      .messages;
    if (message?.id !== id) {
      const detail = `message ${number} of ${this.name} "${this.key}" has been deleted`;
      throw new ApiError(404, { type: "not_found", detail });
    }
    if (message.status !== "discarded") return message;
    const error = { message: `the conversation was closed before message ${number}` };
    const result = { task: "", status: "cancelled", state: "cancelled", error };
    throw new TaskCancelled(result as Schemas["TaskResult"]);
  }

  private call(action: string[], query: Call["query"] = {}): Call {
    const path = ["conversations", this.name, ...action];
    return { method: "GET", path, query: { key: this.key, owner: this.owner, ...query } };
  }

  private get<T>(call: Call, signal?: AbortSignal): Promise<T> {
    return this.connection.http.send(call, this.connection.patienceMs, signal);
  }

  private post<T>(
    action: string,
    body: object,
    patienceMs = this.connection.patienceMs,
  ): Promise<T> {
    const call: Call = { ...this.call([action]), method: "POST", body };
    return this.connection.http.send({ ...call, traceparent: activeTraceparent() }, patienceMs);
  }
}
