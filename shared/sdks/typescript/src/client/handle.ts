// Typed handles of tasks.

import type { Schemas } from "../types.js";
import type { Client } from "./client.js";
import type { Results } from "./results.js";
import { outputOf, type ResultOptions } from "./waiting.js";

export interface SignalOptions {
  /** Matches the `key` of the step that waits for the signal. */
  key?: string;
  /** The deduplication ID. A task accepts each ID once. */
  id?: string;
}

/** A task whose result has type `T`. */
export class TaskHandle<T = unknown, Id extends string | Promise<string> = string> {
  // Truly private, so that logging or encoding a handle does not reveal the client's token.
  readonly #client: Client;
  readonly #results: Results;

  constructor(
    /** The task's ID. */
    readonly id: Id,
    client: Client,
    results: Results,
  ) {
    this.#client = client;
    this.#results = results;
  }

  /**
   * Waits for the task's result. Throws `TaskFailed` (or its subclass `TaskBlocked`), `TaskCancelled`
   * or `ResultTimeout`. A `timeoutMs` of 0 checks once without waiting.
   */
  async result(options: ResultOptions = {}): Promise<T> {
    return outputOf<T>(await this.#results.wait(this.id, options));
  }

  /** Returns the task's current `state`, step counts, holds and cost. */
  async status(): Promise<Schemas["TaskView"]> {
    return this.#client.get(await this.id);
  }

  /** Cancels the task, optionally with a reason or a stop mode. Idempotent. */
  async cancel(request: string | Schemas["StopRequest"] = {}): Promise<Schemas["Stopped"]> {
    const body = typeof request === "string" ? { reason: request } : request;
    return this.#client.stop(await this.id, body);
  }

  /** Sends a signal to the task. */
  async signal(
    name: string,
    payload?: unknown,
    options: SignalOptions = {},
  ): Promise<Schemas["SignalTaskResponse"]> {
    const response = await this.#client.signal(name, { ...options, payload, task: await this.id });
    return response as Schemas["SignalTaskResponse"];
  }

  /** Pauses the task. Running attempts finish, and no new ones start. */
  async pause(reason?: string): Promise<Schemas["Paused"]> {
    return this.#client.pause(await this.id, reason);
  }

  /** Resumes a paused task. */
  async resume(reason?: string): Promise<Schemas["Paused"]> {
    return this.#client.resume(await this.id, reason);
  }
}

/**
 * A task that is being submitted. Call its methods directly, or await it to get a `TaskHandle` once
 * the task is stored. As with any promise, a failure that nothing awaits is an unhandled rejection.
 */
export class StartingTask<T = unknown>
  extends TaskHandle<T, Promise<string>>
  implements Promise<TaskHandle<T>>
{
  readonly #handle: (id: string) => TaskHandle<T>;

  constructor(id: Promise<string>, client: Client, results: Results) {
    super(id, client, results);
    this.#handle = (id) => new TaskHandle(id, client, results);
  }

  // biome-ignore lint/suspicious/noThenProperty: this class is a promise
  then<A = TaskHandle<T>, B = never>(
    onStored?: ((handle: TaskHandle<T>) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    return this.id.then(this.#handle).then(onStored, onError);
  }

  catch<B = never>(
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<TaskHandle<T> | B> {
    return this.then(undefined, onError);
  }

  finally(onSettled?: (() => void) | null): Promise<TaskHandle<T>> {
    return this.then().finally(onSettled);
  }

  get [Symbol.toStringTag](): string {
    return "StartingTask";
  }
}
