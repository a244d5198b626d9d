// Typed handles of tasks.

import { ApiError, ResultTimeout } from "../errors.js";
import { continuationOf } from "../functions/protocol.js";
import type { Schemas } from "../types.js";
import type { Client } from "./client.js";
import type { Results } from "./results.js";
import type { StreamEvent, StreamOptions } from "./stream.js";
import { outputOf, type ResultOptions } from "./waiting.js";

type Started = Pick<Schemas["Submitted"], "id" | "created">;

export interface SignalOptions {
  /** Matches the `key` of the step that waits for the signal. */
  key?: string;
  /** The deduplication ID. A task accepts each ID once. */
  id?: string;
}

export type CancelOptions = Schemas["StopRequest"] & {
  /**
   * The result of `previewCancel`. Cancels in its mode, or throws `ApiError` (`plan_moved`) and
   * cancels nothing if the task has changed since.
   */
  preview?: Schemas["StopPlan"];
};

function stopRequest({ preview, ...request }: CancelOptions): Schemas["StopRequest"] {
  if (!preview) return request;
  const { mode, digest } = preview;
  if ((request.mode ?? mode) !== mode) {
    throw new TypeError(`the preview is for the mode "${mode}", not "${request.mode}"`);
  }
  if (!digest) throw new Error("the task changed during the preview; preview it again");
  return { ...request, mode, digest };
}

/** A task whose result has type `T`. Its methods follow `continueAsNew` to the latest task. */
export class TaskHandle<T = unknown, Id extends string | Promise<string> = string> {
  // Truly private, so that logging or encoding a handle does not reveal the client's token.
  readonly #client: Client;
  readonly #results: Results;
  /** The latest known task in the chain of continuations. */
  #current: string | Promise<string>;

  constructor(
    /** The task's ID. */
    readonly id: Id,
    client: Client,
    results: Results,
  ) {
    this.#current = id;
    this.#client = client;
    this.#results = results;
  }

  /**
   * Waits for the task's result. Throws `TaskFailed` (or its subclass `TaskBlocked`), `TaskCancelled`
   * or `ResultTimeout`. A `timeoutMs` of 0 checks once without waiting.
   */
  async result(options: ResultOptions = {}): Promise<T> {
    const startedAt = performance.now();
    for (let remaining = options; ; ) {
      const output = outputOf<T>(await this.#results.wait(this.#current, remaining));
      const next = continuationOf(output);
      if (!next) return output;
      this.#current = next;
      const timeoutMs = (options.timeoutMs ?? Infinity) - Math.floor(performance.now() - startedAt);
      remaining = { ...options, timeoutMs: Math.max(0, timeoutMs) };
    }
  }

  /**
   * Yields the chunks that the task's steps emit, past and future, and then an `end` event. The
   * stream reconnects automatically, and stays open while the task waits or is blocked.
   */
  async *stream<Chunk = unknown>(options: StreamOptions = {}): AsyncGenerator<StreamEvent<Chunk>> {
    const first: string = await this.id;
    for (let task = first, rest = options; ; ) {
      let next: string | undefined;
      for await (const event of this.#client.stream<Chunk>(task, rest)) {
        const isCompleted = event.type === "end" && event.state === "completed";
        if (isCompleted) next = await this.#continuation(task);
        if (!next) yield task === first ? event : { ...event, task };
      }
      if (!next) return;
      task = next;
      rest = { signal: options.signal };
    }
  }

  /** Returns the task's current `state`, step counts, holds and cost. */
  async status(): Promise<Schemas["TaskView"]> {
    return this.#onLatest((task) => this.#client.get(task));
  }

  /** Lists the task's side effects, with their requests and receipts. */
  async effects(): Promise<Schemas["EffectView"][]> {
    const effects: Schemas["EffectView"][] = [];
    for await (const effect of this.#client.effects(await this.#latest())) effects.push(effect);
    return effects;
  }

  /** Returns what a cancellation would stop, undo and leave in place. */
  async previewCancel(mode?: Schemas["StopMode"]): Promise<Schemas["StopPlan"]> {
    return this.#client.stopPlan(await this.#latest(), mode);
  }

  /**
   * Cancels the task, optionally with a reason or a stop mode. Idempotent.
   *
   * @example await handle.cancel({ preview: await handle.previewCancel("undo") })
   */
  async cancel(request: string | CancelOptions = {}): Promise<Schemas["Stopped"]> {
    const body = typeof request === "string" ? { reason: request } : stopRequest(request);
    return this.#onLatest((task) => this.#client.stop(task, body));
  }

  /** Makes a principal such as `user:ben` the task's owner. Idempotent. */
  async handOver(to: string, reason?: string): Promise<Schemas["HandedOver"]> {
    return this.#onLatest((task) => this.#client.handOver(task, to, reason));
  }

  /** Takes a call over from the workers. It is held until you answer with its result. */
  async take(step: string, reason?: string): Promise<Schemas["StepChangeResponse"]> {
    return this.#client.take(await this.#latest(), step, reason);
  }

  /** Adds an approver, such as `group:finance`, to a call's open request. Idempotent. */
  async escalate(
    step: string,
    to: string,
    reason?: string,
  ): Promise<Schemas["StepChangeResponse"]> {
    return this.#client.escalate(await this.#latest(), step, to, reason);
  }

  /** Sends a signal to the task. */
  async signal(
    name: string,
    payload?: unknown,
    options: SignalOptions = {},
  ): Promise<Schemas["SignalTaskResponse"]> {
    const response = await this.#onLatest((task) =>
      this.#client.signal(name, { ...options, payload, task }),
    );
    return response as Schemas["SignalTaskResponse"];
  }

  /** Pauses the task. Running attempts finish, and no new ones start. */
  async pause(reason?: string): Promise<Schemas["Paused"]> {
    return this.#onLatest((task) => this.#client.pause(task, reason));
  }

  /** Resumes a paused task. */
  async resume(reason?: string): Promise<Schemas["Paused"]> {
    return this.#onLatest((task) => this.#client.resume(task, reason));
  }

  async #latest(): Promise<string> {
    return (await this.status()).id;
  }

  /** Sends a request, and repeats it for the continuation if the task turns out to have ended. */
  async #onLatest<R extends object>(send: (task: string) => Promise<R>): Promise<R> {
    for (;;) {
      const task = await this.#current;
      const response = send(task);
      const mayHaveEnded = await response.then(
        (body) => "state" in body && body.state === "completed",
        (error) => error instanceof ApiError && error.status === 409,
      );
      const next = mayHaveEnded && (await this.#continuation(task));
      if (!next) return response;
      this.#current = next;
    }
  }

  async #continuation(task: string): Promise<string | undefined> {
    try {
      return continuationOf((await this.#results.wait(task, { timeoutMs: 0 })).output);
    } catch (error) {
      if (error instanceof ResultTimeout || (error instanceof ApiError && !error.passes))
        return undefined;
      throw error;
    }
  }
}

/** A task that the server has accepted. */
export class StartedTask<T = unknown> extends TaskHandle<T> {
  readonly #created: boolean;

  constructor({ id, created }: Started, client: Client, results: Results) {
    super(id, client, results);
    this.#created = created;
  }

  /** False if a singleton was joined, the key was repeated, or a lost response was retried. */
  get created(): boolean {
    return this.#created;
  }
}

/**
 * A task that is being submitted. Call its methods directly, or await it to get a `TaskHandle` once
 * the task is stored. As with any promise, a failure that nothing awaits is an unhandled rejection.
 */
export class StartingTask<T = unknown>
  extends TaskHandle<T, Promise<string>>
  implements Promise<StartedTask<T>>
{
  readonly #handle: () => Promise<StartedTask<T>>;

  constructor(started: Promise<Started>, client: Client, results: Results) {
    super(
      started.then(({ id }) => id),
      client,
      results,
    );
    // Waiting on `id` marks its rejection as handled.
    this.#handle = () => this.id.then(async () => new StartedTask(await started, client, results));
  }

  // biome-ignore lint/suspicious/noThenProperty: this class is a promise
  then<A = StartedTask<T>, B = never>(
    onStored?: ((handle: StartedTask<T>) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    return this.#handle().then(onStored, onError);
  }

  catch<B = never>(
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<StartedTask<T> | B> {
    return this.then(undefined, onError);
  }

  finally(onSettled?: (() => void) | null): Promise<StartedTask<T>> {
    return this.then().finally(onSettled);
  }

  get [Symbol.toStringTag](): string {
    return "StartingTask";
  }
}
