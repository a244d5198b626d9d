// The HTTP client.

import { randomUUID } from "node:crypto";
import { Snapshot } from "../codec.js";
import { Conversation, type RemoteConversation } from "../conversations/conversation.js";
import { ApiError, Permanent } from "../errors.js";
import {
  functionPlan,
  hasTaskOptions,
  type Result,
  type StartOrSignalOptions,
  type TaskDefinition,
  type TaskStartOptions,
} from "../functions/definitions.js";
import { unrecorded } from "../functions/own-data/ownership.js";
import type { Journal } from "../functions/protocol.js";
import type { HandlerReference, ResultOf } from "../handler.js";
import { checkOptions } from "../options.js";
import {
  type CallArguments,
  callPlan,
  type FunctionPlan,
  type Plan,
  type StartOptions,
  submissionKey,
} from "../plan.js";
import { type ActingOptions, delegationOf, idOf } from "../tenancy.js";
import { activeTraceparent } from "../tracing.js";
import type { Address } from "../transport/address.js";
import { download } from "../transport/artifacts.js";
import { type Call, LONG_POLL_MS } from "../transport/http.js";
import { PATIENCE_MS } from "../transport/retry.js";
import type { Schemas } from "../types.js";
import type { Cost } from "../worker/costs.js";
import { type Connection, Connections, type Filter } from "./connection.js";
import { type Held, StartingTask, TaskHandle } from "./handle.js";
import { ClientHttp } from "./http.js";
import { type Key, keyOf, type SendSignalOptions, signalFields } from "./messages.js";
import { sum } from "./reports.js";
import { Routes } from "./routes.js";
import { readStream, type StreamEvent, type StreamOptions } from "./stream.js";
import { type TaskFilter, taskQuery } from "./task-filter.js";

const TASK_ID = /^[\w-]{1,64}$/;

export interface ClientOptions extends Address, ActingOptions {
  /** How long to retry while the server is unavailable. The default is two minutes. */
  patienceMs?: number;
}

export const CLIENT_OPTIONS = ["url", "token", "tenant", "user", "groups", "patienceMs"];

export interface LogOptions {
  /** The attempt number. The default is the latest attempt. */
  attempt?: number;
}

type FunctionResult<T> = T extends TaskDefinition<never, infer Output> ? Result<Output> : T;

type KeptSignal = SendSignalOptions & { key: Key } & ({ keep: unknown } | { start: unknown });

/**
 * Starts, inspects and controls tasks. Connects on first use and does not need to be closed.
 *
 * Reuse one client, because concurrent starts share batch requests, and concurrent waits share a
 * few streams. A busy client moves both to one WebSocket connection, which never keeps an idle
 * process alive.
 *
 * After `continueAsNew`, its methods read only the generation whose ID you pass,
 * except for `wait`, `lease` and `stopPlan`. A `TaskHandle` follows the whole job.
 */
export class Client extends Routes {
  private readonly connections: Connections;

  constructor(options: ClientOptions = {}) {
    super();
    checkOptions(options, CLIENT_OPTIONS);
    const patienceMs = options.patienceMs ?? PATIENCE_MS;
    const http = new ClientHttp(options);
    this.connections = new Connections(this, http, patienceMs, delegationOf(options));
    unrecorded(this);
  }

  /** @internal It depends on the caller's context, so read it before a generator's body runs. */
  get connection(): Connection {
    return this.connections.current();
  }

  /** Connects to the `standfast dev` server of a data directory. Throws if it is not running. */
  static async local(folder?: string): Promise<Client> {
    const client = new Client();
    await client.connection.http.locator.useLocal(folder);
    return client;
  }

  /**
   * Starts a task that calls one handler. The input is literal data and is never evaluated.
   * Concurrent calls share requests.
   *
   * `T` is inferred from a handler definition. With a name, pass `typeof definition` or the type of
   * the result.
   *
   * @example await client.start("shout", { text: "hi" }).result({ timeoutMs: 10_000 })
   */
  start<T = unknown>(
    handler: HandlerReference<T>,
    ...rest: CallArguments<T, StartOptions>
  ): StartingTask<ResultOf<T>> {
    const [input, options] = rest;
    // A one-step plan would lose the options of a task's definition.
    const plan = () =>
      hasTaskOptions(handler)
        ? functionPlan(handler, input, { waitForHandlers: false, ...options })
        : callPlan(handler, input, options);
    return this.starting(() => this.connection.submissions.submit(plan(), options?.key));
  }

  /**
   * Starts a durable function by name, with the default options that its worker announced. `T` is
   * `typeof task` or the type of the result. With a definition, this is the same as its `start`.
   */
  startFunction<T = unknown>(
    task: string | (T & TaskDefinition),
    input?: [T] extends [TaskDefinition<infer Input>] ? Input : object,
    options: TaskStartOptions = {},
  ): StartingTask<FunctionResult<T>> {
    return this.starting(() =>
      this.connection.submissions.submit(functionPlan(task, input, options), options.key),
    );
  }

  /** Signals the open task that has `key`, after starting the function if there is none. */
  startOrSignal<T = unknown>(
    task: string | (T & TaskDefinition),
    key: Key,
    name: string,
    payload?: unknown,
    options: StartOrSignalOptions<[T] extends [TaskDefinition<infer Input>] ? Input : object> = {},
  ): StartingTask<FunctionResult<T>> {
    return this.starting(async () => {
      const { input, id, keep, to, ...rest } = options;
      const plan = functionPlan(task, input, rest);
      const start = { ...plan, idempotency_key: String(rest.key ?? "").trim() || undefined };
      const sent = await this.signal(name, {
        key: keyOf("key", key),
        payload,
        start,
        id,
        keep,
        to,
      });
      const [receiver] = sent.tasks;
      if (!receiver) throw new Permanent("a signal without a task was already sent with this `id`");
      return { id: receiver, created: Boolean(sent.started && !sent.duplicate) };
    });
  }

  /**
   * Returns a conversation that another process defines. Its initial state is `null`. `T` is
   * `typeof chat`, or the type of a turn's result.
   */
  conversation<T = unknown>(name: string): RemoteConversation<T> {
    if (typeof name !== "string" || name === "")
      throw new TypeError("expected a conversation's name");
    return new Conversation(() => this.connection, name) as RemoteConversation<T>;
  }

  /** Starts a task from a plan. Concurrent calls share requests. */
  startPlan<T = unknown>(
    plan: Plan | FunctionPlan,
    options: Pick<StartOptions, "key"> = {},
  ): StartingTask<T> {
    return this.starting(() => {
      checkOptions(options, ["key"]);
      return this.connection.submissions.submit(plan, options.key);
    });
  }

  /** Returns the handle of an existing task, given its ID or the response of `submit` or `fork`. */
  task<T = unknown>(task: string | { id: string }): TaskHandle<ResultOf<FunctionResult<T>>>;
  /** Returns the handle of a task whose ID is not known yet. */
  task<T = unknown>(id: Promise<string>): StartingTask<ResultOf<FunctionResult<T>>>;
  task(task: string | { id: string } | Promise<string>): TaskHandle | StartingTask {
    if (task instanceof Promise) {
      const started = task.then((id) => ({ id, created: false }));
      return new StartingTask(started, this.connection);
    }
    const id = typeof task === "string" ? task : task?.id;
    if (typeof id !== "string" || !TASK_ID.test(id)) {
      throw new TypeError("task: expected a task ID such as t07-4k9v2mq8r5x1c");
    }
    return new TaskHandle(id, this.connection);
  }

  /** Submits a plan and returns the task's `id`. The same key and plan return the same task. */
  async submit(plan: Plan | FunctionPlan, key?: string): Promise<Schemas["Submitted"]> {
    const body = { plan: new Snapshot(plan, "plan") };
    return this.send({ method: "POST", path: ["tasks"], body, key: submissionKey(plan, key) });
  }

  /**
   * Submits any number of plans in batches. Each is accepted or rejected independently, and the
   * results are in order, as for `Promise.allSettled`.
   */
  submitMany(
    items: Iterable<Plan | FunctionPlan | { plan: Plan | FunctionPlan; key?: string }>,
  ): Promise<PromiseSettledResult<Schemas["Submitted"]>[]> {
    const submissions = Array.from(items, async (item) => {
      if ("steps" in item || "function" in item || !item.plan)
        return this.connection.submissions.submit(item as Plan, undefined);
      checkOptions(item, ["plan", "key"]);
      return this.connection.submissions.submit(item.plan, item.key);
    });
    return Promise.allSettled(submissions);
  }

  /** Yields a task's events as they occur, until the task ends. */
  events(task: string, after?: string): AsyncGenerator<Schemas["EventView"]> {
    return this.connection.client.eventPages(task, after);
  }

  /** Yields the chunks that a task's steps emit, past and future, and then an `end` event. */
  stream<T = unknown>(task: string, options: StreamOptions = {}): AsyncGenerator<StreamEvent<T>> {
    const { http, patienceMs } = this.connection;
    return readStream(http, patienceMs, task, options);
  }

  /** Waits until a job has completed, failed or been cancelled, and returns its last generation. */
  async wait(task: string): Promise<Schemas["TaskView"]> {
    for (;;) {
      const { results } = this.connection;
      // Result streams are shared, but do not wait for a blocked task. One bad ID would fail them.
      const waiting = TASK_ID.test(task) ? results.wait(String(task), {}) : results.peek(task);
      const result = await waiting.catch((error) => {
        // The result may be sensitive, but only its task is needed.
        if (error instanceof ApiError && error.status === 403) return results.peek(task);
        throw error;
      });
      if (["completed", "failed", "cancelled"].includes(result.state)) return this.get(result.task);
      for await (const _ of this.events(result.task));
    }
  }

  /** Yields the child tasks and detached tasks that a task's steps have started. */
  children(task: string): AsyncGenerator<Schemas["ChildView"]> {
    return this.connection.client.childPages(task);
  }

  /** Returns the recorded calls of a function, for `replay` in `standfast/testing`. */
  async journal(task: string, step = "main"): Promise<Journal> {
    const path = ["tasks", task, "steps", step, "journal"];
    for (const entries: Journal["entries"] = []; ;) {
      const page = await this.read<Journal & { length: number }>(path, { from: entries.length });
      entries.push(...(page.entries ?? []));
      if (entries.length < page.length) continue;
      return {
        function: page.function,
        task,
        step,
        runtime: page.runtime ?? 1,
        input: page.input,
        ...(page.seed && { started_at_ms: page.started_at_ms, seed: page.seed }),
        ...(page.tenant && { tenant: page.tenant }),
        ...(page.user && { user: page.user }),
        entries,
        open: page.open ?? [],
      };
    }
  }

  /** Returns the log of a step so far. The default step is the one that `start` creates. */
  async logs(task: string, step = "main", options: LogOptions = {}): Promise<string> {
    let log = "";
    for await (const text of this.logPages(task, step, options, 0)) log += text;
    return log;
  }

  /** Yields the log of a step as it is written, until the attempt ends. */
  followLogs(task: string, step = "main", options: LogOptions = {}): AsyncGenerator<string> {
    return this.connection.client.logPages(task, step, options, LONG_POLL_MS);
  }

  /** Downloads an artifact and verifies its digest. */
  async artifact(task: string, step: string, name: string): Promise<Uint8Array> {
    const found = (await this.step(task, step)).artifacts?.find((item) => item.name === name);
    const { http, patienceMs } = this.connection;
    if (found) return download(http, found, patienceMs);
    throw new ApiError(404, { type: "not_found", detail: `step ${step} has no artifact ${name}` });
  }

  /** Yields tasks, newest first. Filter by `state`, `kind`, `owner`, `waiting`, `labels: {…}`, … */
  list(filter: TaskFilter = {}): AsyncGenerator<Schemas["TaskView"]> {
    return this.connection.items("tasks", ["tasks"], taskQuery(filter));
  }

  /** Yields the tasks whose ID, kind, goal or label values contain a string. */
  search(text: string, filter: TaskFilter = {}): AsyncGenerator<Schemas["TaskView"]> {
    return this.list({ ...filter, text });
  }

  /**
   * Summarizes outcomes, costs and waiting times by task kind. Accepts the filters of `list`,
   * except `waiting`.
   */
  async report(filter: TaskFilter = {}): Promise<Schemas["KindReport"][]> {
    const kinds = new Map<string, Schemas["KindReport"]>();
    const query = taskQuery(filter);
    const parts = this.connection.items<Schemas["KindReport"]>("kinds", ["report"], query);
    for await (const part of parts) kinds.set(part.kind, sum(part, kinds.get(part.kind)));
    return [...kinds.values()].sort((one, other) => (one.kind < other.kind ? -1 : 1));
  }

  /**
   * Resolves a hold, for example with `approve`, `retry` or `skip`. Pass an item of `inbox` or
   * `holds`, or a `question`: the answer is then refused if another hold has replaced that one.
   */
  answer(
    target: Held | { task: string; step?: string; digest?: string },
    answer: string,
    more: Omit<Schemas["AnswerRequest"], "answer"> = {},
  ): Promise<Schemas["Answered"]> {
    const { step, digest } = "hold" in target ? (target.question ?? target.hold) : target;
    const path = ["tasks", target.task, ...(step ? ["steps", step] : []), "answers"];
    const body = { answer, ...more, digest: more.digest ?? digest };
    return this.send({ method: "POST", path, body, idempotent: false });
  }

  /** Stores a signal until one task with its key receives it. */
  signal(name: string, options: KeptSignal): Promise<Schemas["MessageResponse"]>;
  /** Sends a signal to one task, or to all tasks that wait for it. */
  signal(
    name: string,
    options?: SendSignalOptions,
  ): Promise<Schemas["SignalResponse"] | Schemas["SignalTaskResponse"]>;
  async signal(
    name: string,
    { task, ...more }: SendSignalOptions = {},
  ): Promise<Schemas["SignalResponse"] | Schemas["SignalTaskResponse"]> {
    const path = task ? ["tasks", task, "signals"] : ["signals"];
    const body = signalFields(name, more, this.connection.delegation);
    return this.send({ method: "POST", path, body, traceparent: activeTraceparent() });
  }

  /** Yields the caller's kept signals that are waiting (the default) or have expired, newest first. */
  signals(filter: { status?: "waiting" | "expired" } = {}): AsyncGenerator<Schemas["MessageView"]> {
    checkOptions(filter, ["status"]);
    return this.connection.items("messages", ["signals"], filter);
  }

  /** Previews a rewind to a step or checkpoint. The default target is the failed steps. */
  rewindPlan(
    task: string,
    to: string | Schemas["RewindRequest"] = {},
  ): Promise<Schemas["RewindPlan"]> {
    const body = typeof to === "string" ? { to } : to;
    return this.send({ method: "POST", path: ["tasks", task, "rewind", "plan"], body });
  }

  /** Limits what a tenant spends per calendar day or month. `{}` removes the budget. Idempotent. */
  async setTenantBudget(
    tenant: Key,
    limits: Cost,
    options: { per?: "day" | "month" } = {},
  ): Promise<Schemas["TenantBudgetView"]> {
    checkOptions(options, ["per"]);
    // JSON would omit it, and so remove the limit.
    const unset = Object.keys(limits).find((meter) => limits[meter] === undefined);
    if (unset) throw new TypeError(`limits.${unset}: expected a number, found undefined`);
    const body = { limits, per: options.per ?? "month" };
    return this.send({ method: "PUT", path: ["tenants", idOf("tenant", tenant), "budget"], body });
  }

  /** Returns a tenant's budget, and its usage in the current period. */
  async tenantBudget(tenant: Key): Promise<Schemas["TenantBudgetView"]> {
    return this.read(["tenants", idOf("tenant", tenant), "budget"]);
  }

  /** Sends a message to a trigger over HTTP. `id` is the message ID, which deduplicates it. */
  sendEvent(
    trigger: string,
    body: unknown,
    options: Omit<Schemas["TriggerEvent"], "body"> = {},
  ): Promise<Schemas["TriggerEventResponse"]> {
    const event = { ...options, body, id: options.id ?? `ts-${randomUUID()}` };
    const path = ["triggers", trigger, "events"];
    return this.send({ method: "POST", path, body: event, traceparent: activeTraceparent() });
  }

  private read<T>(path: string[], query?: Filter): Promise<T> {
    return this.send({ method: "GET", path, ...(query && { query }) });
  }

  private async send<T>(call: Call): Promise<T> {
    return this.connection.send(call);
  }

  /** Reports invalid arguments through the handle, like all other errors. */
  private starting<T>(submit: () => Promise<{ id: string; created: boolean }>): StartingTask<T> {
    const { connection } = this;
    const started = async () => submit();
    return new StartingTask(started(), connection);
  }

  private async *eventPages(task: string, after?: string): AsyncGenerator<Schemas["EventView"]> {
    for (let cursor = after; ;) {
      const page = await this.send<Schemas["EventPage"]>({
        method: "GET",
        path: ["tasks", task, "events"],
        query: { after: cursor, wait_ms: LONG_POLL_MS },
        waitMs: LONG_POLL_MS,
      });
      yield* page.events;
      if (page.ended) return;
      cursor = page.next;
    }
  }

  private async *childPages(task: string): AsyncGenerator<Schemas["ChildView"]> {
    for await (const { id, children } of this.steps(task)) {
      if (children) yield* this.stepChildren(task, id);
    }
  }

  private async *logPages(task: string, step: string, options: LogOptions, waitMs: number) {
    checkOptions(options, ["attempt"]);
    let { attempt } = options;
    const path = ["tasks", task, "steps", step, "log"];
    for (let offset = 0; ;) {
      const query = { attempt, offset, wait_ms: waitMs };
      const page: Schemas["LogPage"] = await this.send({ method: "GET", path, query, waitMs });
      if (page.dropped_bytes) yield `\n[${page.dropped_bytes} bytes omitted]\n`;
      if (page.text !== "") yield page.text;
      if (page.ended || (waitMs === 0 && page.next_offset === offset)) return;
      attempt = page.attempt || attempt;
      offset = page.next_offset;
    }
  }
}
