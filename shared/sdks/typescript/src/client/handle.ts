// Typed handles of tasks.

import { ApiError, ConfigurationError } from "../errors.js";
import { unrecorded } from "../functions/own-data/ownership.js";
import { continuationOf } from "../functions/protocol.js";
import { checkOptions } from "../options.js";
import type { Schemas } from "../types.js";
import { MASK } from "../values/unpack.js";
import type { Client, LogOptions } from "./client.js";
import type { Connection } from "./connection.js";
import { type Published, PublishedReader, type WatchOptions } from "./published.js";
import type { StreamEvent, StreamOptions } from "./stream.js";
import { type ApprovalLinkOptions, createToken, type TaskTokenOptions } from "./tokens.js";
import { outputOf, type ResultOptions } from "./waiting.js";

type Started = Pick<Schemas["Submitted"], "id" | "created">;

/** A reader that is more generations behind skips to the current one. Each takes a few requests. */
const GENERATIONS_BEHIND_MAX = 100;

type Effect = Schemas["EffectView"] & { task?: string };

/** A hold as the caller has seen it. An item of the inbox is one too. */
export type Held = Pick<Schemas["InboxItem"], "task" | "hold" | "question">;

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

/** A job whose result has type `T`: a task, and the generations that `continueAsNew` adds to it. */
export class TaskHandle<T = unknown, Id extends string | Promise<string> = string> {
  // Truly private, so that logging or encoding a handle does not reveal the client's token.
  readonly #client: Client;
  readonly #connection: Connection;
  /** The job's first task, once that is known. It is retained as long as any later one. */
  #anchor: string | Promise<string>;

  constructor(
    /** The task's ID. */
    readonly id: Id,
    connection: Connection,
  ) {
    this.#anchor = id;
    this.#client = connection.client;
    this.#connection = connection;
    unrecorded(this);
  }

  /**
   * Waits for the task's result. Throws `TaskFailed` (or its subclass `TaskBlocked`), `TaskCancelled`
   * or `ResultTimeout`. A `timeoutMs` of 0 checks once without waiting.
   *
   * It keeps waiting through approvals, signals and pauses.
   */
  async result(options: ResultOptions = {}): Promise<T> {
    return outputOf<T>(await this.#connection.results.wait(this.#anchor, options));
  }

  /** Waits until the job has completed, failed or been cancelled, and returns its last generation. */
  async wait(): Promise<Schemas["TaskView"]> {
    return this.#client.wait(await this.#anchor);
  }

  /**
   * Yields the chunks that the task's steps emit, past and future, and then an `end` event. The
   * stream reconnects automatically, and stays open while the task waits or is blocked.
   */
  async *stream<Chunk = unknown>(options: StreamOptions = {}): AsyncGenerator<StreamEvent<Chunk>> {
    const first: string = await this.id;
    for (let task = first, rest = options; ; rest = { signal: options.signal }) {
      let next: Successor | undefined;
      try {
        for await (const event of this.#client.stream<Chunk>(task, rest)) {
          if (event.type === "end") next = await this.#successor(task);
          if (!next) yield task === first ? event : { ...event, task };
        }
      } catch (error) {
        next = await this.#afterExpiry(task, error);
      }
      if (!next) return;
      task = next.task;
      if (next.skips) yield { type: "gap", id: 0, task };
    }
  }

  /** Yields the events of the current generation and of later ones, until the job ends. */
  async *events(): AsyncGenerator<Schemas["EventView"] & { task: string }> {
    for (let next: Pick<Successor, "task"> | undefined = { task: await this.#latest() }; next;) {
      const task: string = next.task;
      try {
        for await (const event of this.#client.events(task)) yield { ...event, task };
        next = await this.#successor(task);
      } catch (error) {
        next = await this.#afterExpiry(task, error);
      }
    }
  }

  /** Returns the current generation's `state`, step counts and holds, and the job's cost. */
  async status(): Promise<Schemas["TaskView"]> {
    for (let task: string = await this.#anchor; ;) {
      const view: Schemas["TaskView"] | undefined =
        task === (await this.#anchor) ? await this.#client.get(task) : await this.#find(task);
      if (Object.values(view?.lineage ?? {}).includes(MASK)) {
        throw new Error(`cannot follow task ${task}: the ID of one of its generations is masked`);
      }
      this.#anchor = view?.lineage?.first ?? this.#anchor;
      let latest = view ? (view.lineage?.latest ?? task) : await this.#anchor;
      // A stored chain of detached tasks names each successor only in a result.
      if (latest === task && view?.state === "completed") {
        latest = (await this.#connection.results.peek(task)).task;
      }
      if (view && latest === task) return view;
      task = latest;
    }
  }

  /** Returns the values that the task has published. No worker is needed. */
  published<Values extends object = Published>(): Promise<Values> {
    return this.#published().read();
  }

  /**
   * Waits until the task has published a key, and returns its value. Throws if it ends without it.
   */
  waitPublished<Value = unknown>(key: string, options: ResultOptions = {}): Promise<Value> {
    return this.#published().wait(key, options);
  }

  /**
   * Yields all published values now and after changes, until the job ends. It can skip brief ones.
   */
  watchPublished<Values extends object = Published>(
    options: WatchOptions = {},
  ): AsyncGenerator<Values> {
    return this.#published().watch(options);
  }

  /** Returns a token with which a browser can use only this job and its child tasks. */
  async token({ signals, ...options }: TaskTokenOptions = {}): Promise<string> {
    const scope = { task: await this.#anchor, signals };
    return (await createToken(this.#connection, scope, options)).token;
  }

  /** Returns a URL at which one approver can answer one open request. */
  async approvalLink(given: ApprovalLinkOptions = {}): Promise<string> {
    checkOptions(given, ["step", "user", "groups", "can", "expires"]);
    const { step, ...options } = given;
    const scope = step ? { task: await this.#latest(), step } : await this.#onlyRequest();
    const { url } = await createToken(this.#connection, scope, options);
    if (url) return url;
    throw new ConfigurationError("for approval links, start the API with --public-url");
  }

  /** Returns the log of a step of the current generation. */
  async logs(step = "main", options: LogOptions = {}): Promise<string> {
    return this.#client.logs(await this.#latest(), step, options);
  }

  /**
   * Lists the current generation's open holds. Each item has its `task` and a `hold`, with `step`,
   * `reason`, `message` and `answers`. An approval or input request also has a `question`.
   */
  async holds(): Promise<Held[]> {
    const { id: task } = await this.status();
    const { holds = [] } = (await this.#client.explain(task)).why;
    const held = holds.map(async (hold): Promise<Held[]> => {
      if (!hold.step || !["approval", "input"].includes(hold.reason)) return [{ task, hold }];
      const question = await unlessGone(this.#client.question(task, hold.step), [404, 409]);
      return question ? [{ task, hold, question }] : [];
    });
    return (await Promise.all(held)).flat();
  }

  /**
   * Answers an item of `holds`. Throws `ApiError` if that hold has ended or been replaced.
   *
   * @example
   * for (const held of await handle.holds()) {
   *   if (held.hold.reason === "approval") await handle.answer(held, "approve");
   * }
   */
  answer(
    held: Held,
    answer: string,
    more: Omit<Schemas["AnswerRequest"], "answer"> = {},
  ): Promise<Schemas["Answered"]> {
    return this.#client.answer(held, answer, more);
  }

  /**
   * Lists the job's side effects, oldest first, with their requests and receipts. Those of another
   * generation than the handle's own name their `task`. Reads all generations, or the last
   * `generations`. Throws if a task was deleted or you cannot view it, unless `missingOk` is set.
   *
   * `children` appends those of its child tasks and detached tasks at any depth, which also name
   * their `task`. That takes a few requests per task, and omits tasks that a retry or a rewind has
   * replaced.
   */
  async effects({
    generations = Infinity,
    children = false,
    missingOk = false,
  } = {}): Promise<Effect[]> {
    const miss = (task: string) => {
      if (missingOk) return;
      throw new Error(
        `the effects of task ${this.id} include those of ${task}, which was deleted or which you ` +
          "cannot view; pass `missingOk: true` to list the others",
      );
    };
    const effects: Effect[][] = [];
    // The loop also visits the chains that it appends.
    const chains = [await this.#latest()];
    for (const latest of chains) {
      const pages: Effect[][] = [];
      let task: string | undefined = latest;
      while (task && pages.length < generations) {
        const view: Schemas["TaskView"] | undefined = await this.#find(task);
        if (!view) break;
        const page: Effect[] = [];
        for await (const effect of this.#client.effects(task)) {
          page.push(task === this.id ? effect : { ...effect, task });
        }
        pages.unshift(page);
        if (children) for await (const child of this.#children(task, miss)) chains.push(child);
        task = view.lineage?.previous ?? undefined;
      }
      if (task && pages.length < generations) miss(task);
      effects.push(pages.flat());
    }
    return effects.flat();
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
    const send = (task: string) => this.#client.signal(name, { ...options, payload, task });
    // A task that has ended refuses signals, so the latest one need not be looked up first.
    const response = await this.#onLatest(send, this.#anchor);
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

  #published(): PublishedReader {
    return new PublishedReader(
      this.#connection,
      async () => ({ method: "GET", path: ["tasks", await this.#anchor, "published"] }),
      () => this.result(),
    );
  }

  async #onlyRequest(): Promise<{ task: string; step: string }> {
    const open = (await this.holds()).flatMap(({ task, question }) =>
      question ? { task, step: question.step } : [],
    );
    if (open[0] && open.length === 1) return open[0];
    const detail = open[0]
      ? `the task has several open requests; set \`step\` to one of: ${open.map((it) => it.step)}`
      : "the task has no open request; for that of a child task, use the child's handle";
    throw new ApiError(409, { type: "not_applicable", detail });
  }

  async #latest(): Promise<string> {
    return (await this.status()).id;
  }

  /**
   * Sends a command. The server forwards it along a chain, but not along a stored chain of detached
   * tasks.
   */
  async #onLatest<R extends object>(
    send: (task: string) => Promise<R>,
    start: string | Promise<string> = this.#latest(),
  ): Promise<R> {
    for (let task = await start; ;) {
      const response = send(task);
      const mayHaveEnded = await response.then(
        (body) => "state" in body && body.state === "completed",
        (error) => error instanceof ApiError && [404, 409].includes(error.status),
      );
      const latest = mayHaveEnded ? await this.#latest() : task;
      if (latest === task) return response;
      task = latest;
    }
  }

  /** Returns the generation to read after one that has ended, unless the job has ended with it. */
  async #successor(task: string): Promise<Successor | undefined> {
    const latest = await this.status();
    if (latest.id === task) return undefined;
    if (latest.lineage?.previous === task) return { task: latest.id, skips: false };
    const { lineage } = (await this.#find(task)) ?? {};
    const behind = (latest.lineage?.generation ?? 0) - (lineage?.generation ?? 0);
    const main = lineage?.next ? undefined : await unlessGone(this.#client.step(task, "main"));
    const next = lineage?.next ?? continuationOf(main?.output);
    const skips = !next || behind > GENERATIONS_BEHIND_MAX;
    return { task: skips ? latest.id : next, skips };
  }

  /** Returns the current generation if an error only says that an earlier one was deleted. */
  async #afterExpiry(task: string, error: unknown): Promise<Successor> {
    const latest = error instanceof ApiError && error.status === 404 ? await this.#latest() : task;
    if (latest === task) throw error;
    return { task: latest, skips: true };
  }

  /** Yields the latest generation of each task that a task's steps have started. */
  async *#children(task: string, miss: (child: string) => void): AsyncGenerator<string> {
    for await (const { id, state } of this.#client.children(task)) {
      const view = await this.#find(id);
      if (view) yield view.lineage?.latest ?? id;
      // A cancelled task may never have been created.
      else if (state !== "cancelled") miss(id);
    }
  }

  #find(task: string): Promise<Schemas["TaskView"] | undefined> {
    return unlessGone(this.#client.get(task));
  }
}

interface Successor {
  task: string;
  /** Whether generations are left out before it. */
  skips: boolean;
}

function unlessGone<T>(response: Promise<T>, statuses = [404]): Promise<T | undefined> {
  return response.catch((error) => {
    if (error instanceof ApiError && statuses.includes(error.status)) return undefined;
    throw error;
  });
}

/** A task that the server has accepted. */
export class StartedTask<T = unknown> extends TaskHandle<T> {
  readonly #created: boolean;

  constructor({ id, created }: Started, connection: Connection) {
    super(id, connection);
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

  constructor(started: Promise<Started>, connection: Connection) {
    super(
      started.then(({ id }) => id),
      connection,
    );
    // Waiting on `id` marks its rejection as handled.
    this.#handle = () => this.id.then(async () => new StartedTask(await started, connection));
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
