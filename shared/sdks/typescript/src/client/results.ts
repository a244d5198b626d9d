// Combines concurrent waits for results into a few streaming requests.

import { ApiError, ResultTimeout } from "../errors.js";
import { type Call, type Http, LONG_POLL_MS } from "../transport/http.js";
import { backoffMs, isTransient, pause } from "../transport/retry.js";
import type { Schemas } from "../types.js";
import { refuseInTask } from "./outside-tasks.js";
import { type ResultOptions, type Waiter, waitFor } from "./waiting.js";

/** The API's limit on tasks per stream. */
const STREAM_TASKS_MAX = 1000;
/** When this many streams are less than half full, the smallest ones are merged. */
const SPARSE_STREAMS_MAX = 16;
/** A stream that lasted this long was connected, even if a proxy then closed it. */
const HEALTHY_MS = 5000;

interface Stream {
  /** The tasks that have no result yet. */
  tasks: Set<string>;
  closed: AbortController;
}

/** The callers that wait for one task. */
interface Watch {
  waiters: Set<Waiter>;
  stream: Stream | undefined;
}

function resultCall(task: string): Call {
  return { method: "GET", path: ["tasks", task, "result"], query: { follow: "true" } };
}

export class Results {
  private readonly watches = new Map<string, Watch>();
  private readonly streams = new Set<Stream>();
  /** Watched tasks that no stream covers yet. */
  private readonly unsent = new Set<string>();

  constructor(
    private readonly http: Http,
    private readonly patienceMs: number,
  ) {}

  /** Waits until a task's job is no longer pending. The timeout includes the wait for its ID. */
  wait(task: string | Promise<string>, options: ResultOptions): Promise<Schemas["TaskResult"]> {
    refuseInTask();
    if (options?.timeoutMs === 0) return this.check(task, options.signal);
    return waitFor(options, (waiter) => {
      if (typeof task === "string") this.watch(task, waiter);
      else task.then((id) => waiter.isDone || this.watch(id, waiter), waiter.reject);
    });
  }

  /** Returns the job's current generation and its state. */
  peek(task: string): Promise<Pick<Schemas["TaskResult"], "task" | "state">> {
    return this.http.send({ ...resultCall(task), acceptsMasks: true }, this.patienceMs);
  }

  private async check(task: string | Promise<string>, signal: AbortSignal | undefined) {
    const result = await this.http.once<Schemas["TaskResult"]>(resultCall(await task), signal);
    if (result.status === "pending") throw new ResultTimeout(result.task, 0);
    return result;
  }

  private watch(task: string, waiter: Waiter): void {
    const watch = this.watches.get(task) ?? { waiters: new Set(), stream: undefined };
    if (watch.waiters.size === 0) {
      this.watches.set(task, watch);
      if (this.unsent.size === 0) setImmediate(() => this.flush());
      this.unsent.add(task);
    }
    watch.waiters.add(waiter);
    waiter.task = task;
    waiter.cleanUp = () => {
      const { waiters, stream } = watch;
      waiters.delete(waiter);
      if (waiters.size > 0) return;
      this.watches.delete(task);
      this.unsent.delete(task);
      if (stream?.tasks.delete(task) && stream.tasks.size === 0) this.close(stream);
    };
  }

  private flush(): void {
    if (this.unsent.size === 0) return;
    const tasks = [...this.unsent];
    this.unsent.clear();
    const sparse = [...this.streams].filter(({ tasks }) => tasks.size < STREAM_TASKS_MAX / 2);
    if (sparse.length >= SPARSE_STREAMS_MAX) {
      sparse.sort((one, other) => one.tasks.size - other.tasks.size);
      for (const stream of sparse.slice(0, -SPARSE_STREAMS_MAX / 2)) {
        tasks.push(...stream.tasks);
        this.close(stream);
      }
    }
    while (tasks.length > 0) void this.follow(new Set(tasks.splice(0, STREAM_TASKS_MAX)));
  }

  private close(stream: Stream): void {
    this.streams.delete(stream);
    stream.tasks.clear();
    stream.closed.abort();
  }

  /** Repeats the request until no task is left. */
  private async follow(tasks: Set<string>): Promise<void> {
    const stream = { tasks, closed: new AbortController() };
    this.streams.add(stream);
    for (const task of tasks) (this.watches.get(task) as Watch).stream = stream;
    let healthyAt = performance.now();
    for (let retries = 0; ; retries++) {
      const startedAt = performance.now();
      const error = await this.read(stream);
      if (tasks.size === 0) break;
      const now = performance.now();
      const lasted = now - startedAt;
      if (lasted >= HEALTHY_MS) retries = 0;
      if (!error || (lasted >= HEALTHY_MS && lasted <= LONG_POLL_MS)) healthyAt = now;
      const delay = error || lasted < HEALTHY_MS ? backoffMs(retries, error) : 0;
      if (error && (!isTransient(error) || now + delay > healthyAt + this.patienceMs)) {
        for (const task of tasks) this.settle(stream, task, (waiter) => waiter.reject(error));
        break;
      }
      await pause(delay, stream.closed.signal);
    }
    this.streams.delete(stream);
  }

  /** Sends one request. Returns the error, if any, that left tasks without a result. */
  private async read(stream: Stream): Promise<unknown> {
    let transient: ApiError | undefined;
    let expected = stream.tasks.size;
    const onValue = (value: unknown) => {
      const { task, result, problem } = value as Schemas["ResultLine"];
      const error = problem && new ApiError(problem.status, problem);
      if (result) this.settle(stream, task, (waiter) => waiter.resolve(result));
      else if (error?.passes) transient = error;
      else if (error) this.settle(stream, task, (waiter) => waiter.reject(error));
      // A response that only has abandoned tasks left would keep the process alive.
      if (--expected > 0 && stream.tasks.size === 0) this.close(stream);
    };
    const waitMs = LONG_POLL_MS;
    const body = { tasks: [...stream.tasks], wait_ms: waitMs, follow: true };
    try {
      const call = {
        method: "POST",
        path: "/v1/results",
        message: "results",
        body,
        waitMs,
        onValue,
      } as const;
      await this.http.once(call, stream.closed.signal);
      return transient;
    } catch (error) {
      return error;
    }
  }

  private settle(stream: Stream, task: string, settle: (waiter: Waiter) => void): void {
    if (stream.tasks.delete(task)) this.watches.get(task)?.waiters.forEach(settle);
  }
}
