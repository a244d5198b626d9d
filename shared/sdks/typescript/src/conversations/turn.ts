// Typed handles of turns.

import { TaskHandle } from "../client/handle.js";
import { outputOf, type ResultOptions, waitFor } from "../client/waiting.js";
import { ResultTimeout } from "../errors.js";
import type { Schemas } from "../types.js";
import type { Mailbox, MessageRef } from "./mailbox.js";

export interface Sent extends MessageRef {
  mailbox: Mailbox;
  /** Encodes and validates a replacement of the message. */
  encode(message: unknown): Promise<unknown>;
  duplicate: boolean;
}

/** The turn that handles a message, and whose result has type `T`. */
class TurnHandle<T> {
  // Truly private, so that logging or encoding a handle does not reveal the client's token.
  readonly #sent: Sent | Promise<Sent>;

  constructor(sent: Sent | Promise<Sent>) {
    this.#sent = sent;
  }

  /** Waits for the turn's result. Throws like the `result` of a task. */
  async result(options: ResultOptions = {}): Promise<T> {
    const ended = await this.#wait(options, async (findTask, { connection }, rest) => {
      for (let task = await findTask(); ;) {
        const result = await connection.results.wait(task, rest);
        // A rewind of an earlier turn cancels this one, and gives its message another.
        const next = result.status === "cancelled" ? await findTask() : task;
        if (next === task) return result;
        task = next;
      }
    });
    return outputOf<T>(ended);
  }

  /** Waits for the turn to start. Its task has its stream, approvals and effects. */
  task(options: ResultOptions = {}): Promise<TaskHandle<T>> {
    return this.#wait(options, async (findTask, { connection }) => {
      return new TaskHandle<T>(await findTask(), connection);
    });
  }

  /** Replaces the message, and runs its turn and all later ones again. */
  async edit(message: unknown): Promise<Schemas["RewindPlan"]> {
    const sent = await this.#sent;
    return sent.mailbox.edit(sent, await sent.encode(message));
  }

  /** Stops this turn, even before it starts. Returns false if it has already ended. */
  async stop(): Promise<boolean> {
    const { mailbox, number } = await this.#sent;
    return mailbox.stop(number);
  }

  /** Applies one timeout to the send and to all requests of `work`. */
  #wait<R>(
    options: ResultOptions,
    work: (findTask: () => Promise<string>, mailbox: Mailbox, rest: ResultOptions) => Promise<R>,
  ): Promise<R> {
    const isCheck = options?.timeoutMs === 0;
    return waitFor<R>(isCheck ? { ...options, timeoutMs: undefined } : options, (waiter) => {
      const ended = new AbortController();
      const { signal } = ended;
      const run = async () => {
        const { mailbox, number, id } = await this.#sent;
        waiter.awaited = `turn ${number}; \`${mailbox.showCommand}\` shows why`;
        const findTask = async () => {
          waiter.task = await (isCheck
            ? mailbox.findTask({ number, id }, 0, signal)
            : mailbox.task({ number, id }, signal));
          if (waiter.task) return waiter.task;
          throw new ResultTimeout(undefined, 0, waiter.awaited);
        };
        return work(findTask, mailbox, { signal, timeoutMs: isCheck ? 0 : undefined });
      };
      waiter.awaited = "the server to accept the message";
      waiter.cleanUp = () => ended.abort();
      run().then(waiter.resolve, waiter.reject);
    });
  }
}

/** A stored message, and the turn that handles it. */
export class Turn<T = unknown> extends TurnHandle<T> {
  /** The number of the message, which is also that of its turn. */
  readonly number: number;
  /** True if a message with the same `id` was already stored, or a lost response was retried. */
  readonly duplicate: boolean;

  constructor(sent: Sent) {
    super(sent);
    this.number = sent.number;
    this.duplicate = sent.duplicate;
  }
}

/**
 * A message that is being sent. Call its methods directly, or await it to get a `Turn` once it is
 * stored. As with any promise, a failure that nothing awaits is an unhandled rejection.
 */
export class StartingTurn<T = unknown> extends TurnHandle<T> implements Promise<Turn<T>> {
  readonly #sent: Promise<Sent>;

  constructor(sent: Promise<Sent>) {
    super(sent);
    this.#sent = sent;
  }

  // biome-ignore lint/suspicious/noThenProperty: this class is a promise
  then<A = Turn<T>, B = never>(
    onStored?: ((turn: Turn<T>) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    return this.#sent.then((sent) => new Turn<T>(sent)).then(onStored, onError);
  }

  catch<B = never>(
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<Turn<T> | B> {
    return this.then(undefined, onError);
  }

  finally(onSettled?: (() => void) | null): Promise<Turn<T>> {
    return this.then().finally(onSettled);
  }

  get [Symbol.toStringTag](): string {
    return "StartingTurn";
  }
}
