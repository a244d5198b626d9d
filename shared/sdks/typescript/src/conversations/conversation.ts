// The object that `app.conversation` and `client.conversation` return.

import type { Connection } from "../client/connection.js";
import { type Key, keyOf, messageId } from "../client/messages.js";
import type { Published, WatchOptions } from "../client/published.js";
import type { TokenOptions } from "../client/tokens.js";
import type { ResultOptions } from "../client/waiting.js";
import { decode, Snapshot } from "../codec.js";
import { callOptions, mergeOptions } from "../floor.js";
import { taskFields } from "../functions/definitions.js";
import { checkOptions } from "../options.js";
import type { Schemas } from "../types.js";
import { packExact } from "../values/pack.js";
import { validate } from "../values/schema.js";
import { unpack } from "../values/unpack.js";
import { type ConversationDefinition, checkTurnOptions, type TurnOptions } from "./definition.js";
import { type ConversationEvent, type ConversationStreamOptions, Mailbox } from "./mailbox.js";
import { initialState } from "./state.js";
import { type Sent, StartingTurn } from "./turn.js";

export interface SendOptions {
  /** The deduplication ID. In a step, the default is the same in every attempt. */
  id?: Key | undefined;
}

/** A conversation that is defined elsewhere. `T` is `typeof chat`, or the type of a turn's result. */
export type RemoteConversation<T> = [T] extends [
  Conversation<infer State, infer Message, infer Output>,
]
  ? Conversation<State | null, Message, Output>
  : Conversation<unknown, unknown, T>;

interface Overrides {
  owner?: string;
  options: TurnOptions;
}

/**
 * Handles the messages of each key one turn at a time, and keeps a state between turns.
 *
 * In a task, use it only from a step. A retry of that step sends nothing twice, even without an
 * `id`.
 */
export class Conversation<State = unknown, Message = unknown, Output = unknown> {
  // Truly private, so that logging a conversation does not reveal the client's token.
  readonly #connection: () => Connection;
  readonly #overrides: Overrides;

  constructor(
    connection: () => Connection,
    readonly name: string,
    /** The task that runs its turns, if this process defines it. */
    readonly definition?: ConversationDefinition,
    overrides: Overrides = { options: {} },
  ) {
    this.#connection = connection;
    this.#overrides = overrides;
  }

  /**
   * Stores a message, even if no worker is online. Repeating an `id` returns the first turn.
   *
   * @example await chat.send("acme/42", "Hello", { id: "m1" }).result({ timeoutMs: 60_000 })
   */
  send(key: Key, message: Message, options: SendOptions = {}): StartingTurn<Output> {
    return new StartingTurn(this.#send(key, message, options));
  }

  /** Returns the state after the last finished turn. No worker is needed. */
  async state(key: Key): Promise<State> {
    const { initial, state } = await this.#mailbox(key).state();
    if (!initial || !this.definition) return unpack(state, "state");
    return initialState(this.name, this.definition.conversation.initial) as State;
  }

  /**
   * Describes the conversation, or returns `undefined` for an unknown key. The result has its
   * `status`, the number of `waiting` messages and the spending in `limits`. `turn` has the
   * `number`, `task` and `state` of the latest turn.
   */
  async info(key: Key): Promise<Schemas["ConversationView"] | undefined> {
    return this.#mailbox(key).info();
  }

  /**
   * Stops a turn, by default the running one. Returns false if it has already ended. Pass the number
   * of the turn that the user saw, so that a late click cannot stop the next one.
   */
  async stop(key: Key, turn?: number): Promise<boolean> {
    return this.#mailbox(key).stop(turn);
  }

  /**
   * Stops the running turn, and discards the waiting messages and the state. Returns false if the
   * key has no open conversation. A later message opens a new one.
   */
  async close(key: Key): Promise<boolean> {
    return this.#mailbox(key).close();
  }

  /**
   * Yields the messages and chunks of all turns, past and future, until the conversation is closed.
   * The stream reconnects automatically.
   */
  stream<Chunk = unknown>(
    key: Key,
    options: ConversationStreamOptions = {},
  ): AsyncGenerator<ConversationEvent<Message, Chunk>> {
    return this.#mailbox(key).stream<Message, Chunk>(options);
  }

  /** Returns the values that the turns have published. No worker is needed. */
  async published<Values extends object = Published>(key: Key): Promise<Values> {
    return this.#mailbox(key).published().read();
  }

  /** Waits until a turn has published `name`, and returns its value. */
  async waitPublished<Value = unknown>(
    key: Key,
    name: string,
    options: ResultOptions = {},
  ): Promise<Value> {
    return this.#mailbox(key).published().wait(name, options);
  }

  /** Yields all published values now and after changes, until you stop. It can skip brief ones. */
  watchPublished<Values extends object = Published>(
    key: Key,
    options: WatchOptions = {},
  ): AsyncGenerator<Values> {
    return this.#mailbox(key).published().watch(options);
  }

  /**
   * Returns a token with which a browser can use only the conversation of this key.
   *
   * @example await chat.token(ticket, { can: ["read", "stream", "send", "stop"], user: "u-17" })
   */
  async token(key: Key, options: TokenOptions = {}): Promise<string> {
    return this.#mailbox(key).token(this.fields, options);
  }

  /** Returns a copy that uses the keys of one of your groups. An admin can name any principal. */
  of(owner: string): Conversation<State, Message, Output> {
    if (typeof owner !== "string" || owner === "") {
      throw new TypeError("owner: expected a principal such as group:support");
    }
    return this.#with({ ...this.#overrides, owner });
  }

  /** Returns a copy whose messages start turns with other options, such as `labels`. */
  options(options: TurnOptions): Conversation<State, Message, Output> {
    checkTurnOptions(options);
    const merged = mergeOptions(this.#overrides.options, options);
    callOptions(this.name, this.definition?.options ?? {}, merged);
    return this.#with({ ...this.#overrides, options: merged });
  }

  /** @internal The plan fields of its turns. */
  get fields(): object {
    const { definition } = this;
    const { onFailure, ...options } = this.#overrides.options;
    return {
      ...(definition && { wait_for_handlers: true, ...definition.conversation.fields }),
      ...taskFields(mergeOptions(definition?.options ?? {}, options)),
      ...(onFailure && { on_failure: onFailure }),
    };
  }

  #with(overrides: Overrides): Conversation<State, Message, Output> {
    return new Conversation(this.#connection, this.name, this.definition, overrides);
  }

  #mailbox(key: Key): Mailbox {
    return new Mailbox(this.#connection(), this.name, keyOf("key", key), this.#overrides.owner);
  }

  async #send(key: Key, given: Message, options: SendOptions): Promise<Sent> {
    const { name, definition } = this;
    const mailbox = this.#mailbox(key);
    if (given === undefined) throw new TypeError(`expected ${name}.send(key, message)`);
    checkOptions(options, ["id"]);
    const path = `${name}.message`;
    const pack = (value: unknown) => packExact(value, path);
    const message = pack(given);
    const id = messageId(
      options.id,
      [name, mailbox.key, this.#overrides.owner, message],
      mailbox.connection.delegation,
    );
    const body = new Snapshot({ message, id, options: this.fields }, "request");
    // Once stored, an invalid message would block its turn and all later ones.
    const schema = definition?.conversation.message;
    const check = ({ json } = message) =>
      schema && validate(schema, unpack(decode(json), path), path);
    const encode = async (value: unknown) => {
      const packed = pack(value);
      await check(packed);
      return packed;
    };
    const { number, duplicate = false } = await mailbox.send(body, check);
    return { mailbox, number: number as number, id, duplicate, encode };
  }
}
