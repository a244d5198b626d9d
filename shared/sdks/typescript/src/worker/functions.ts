// Runs the attempts of durable functions on a worker.

import { AttemptEnded, Permanent } from "../errors.js";
import { type CacheLimits, ExecutionCache } from "../functions/cache.js";
import { executions } from "../functions/context.js";
import type { TaskDefinition } from "../functions/definitions.js";
import { Driver, type FunctionHost } from "../functions/driver.js";
import {
  type Completion,
  RUNTIME,
  type SyncRequest,
  type SyncResponse,
} from "../functions/protocol.js";
import type { Handler } from "../handler.js";
import { clearInterval, setInterval } from "../real-timers.js";
import { RESPONSE_MS } from "../transport/http.js";
import { backoffMs, pause } from "../transport/retry.js";
import type { Schemas } from "../types.js";
import { isFenced, reportAnswer } from "./answers.js";
import type { Pool } from "./pool.js";
import type { RunningAttempt } from "./running-attempt.js";

/** The longest interval between checks for progress. */
const PROGRESS_MS = 1000;
/** How long to retry the request that resumes a function. */
const WAKE_MS = 120_000;

export class Functions {
  readonly definitions = new Map<string, TaskDefinition>();
  private readonly cache: ExecutionCache;
  /** Functions whose suspension is unconfirmed. Their next claim can overtake the response. */
  private readonly suspending = new Map<string, Promise<unknown>>();

  constructor(
    private readonly pool: Pool,
    limits: CacheLimits | undefined,
  ) {
    this.cache = new ExecutionCache(limits);
    void pool.until(() => pool.state !== "working").then(() => this.cache.clear());
  }

  /** Acts as the handler of a function's attempt. */
  async run(definition: TaskDefinition, attempt: RunningAttempt): Promise<unknown> {
    const key = `${attempt.claim.task}/${attempt.claim.step}`;
    await this.suspending.get(key);
    const host = new WorkerHost(this.pool, attempt, (isSuspending) => {
      if (isSuspending) this.suspending.set(key, done);
      else this.suspending.delete(key);
    });
    const driver = new Driver(host, definition, this.cache.take(key), (it) => {
      executions.add(it);
      attempt.call.masker = it.masker;
    });
    const timer = reportProgress(attempt, driver);
    const done: ReturnType<Driver["run"]> = driver.run();
    const exit = await done;
    clearInterval(timer);
    if (this.suspending.get(key) === done) this.suspending.delete(key);
    if (exit === "handed_over") {
      attempt.handle({ type: "force_shutdown" });
      throw new AttemptEnded("the worker is shutting down");
    }
    if (exit === "suspended") this.cache.put(key, driver.execution);
    if (this.pool.state !== "working") this.cache.clear();
    if (typeof exit === "string") return attempt.skipReport();
    if ("error" in exit) throw exit.error;
    return exit.output;
  }
}

/** A function's timeout runs from its last settled call, and not while its calls run here. */
function reportProgress(attempt: RunningAttempt, driver: Driver): NodeJS.Timeout {
  let reported = 0;
  const check = () => {
    const { received } = driver.execution;
    if (attempt.call.cancellation.aborted) clearInterval(timer);
    else if (received > reported || driver.running.size > 0) {
      attempt.progress(`${received} calls settled`);
    }
    reported = received;
  };
  const timeoutMs = attempt.claim.heartbeat_timeout_ms ?? Infinity;
  const timer = setInterval(check, Math.min(timeoutMs / 4, PROGRESS_MS));
  return timer;
}

function wake(pool: Pool, { task, step }: { task: string; step: string }, holder: object): void {
  const body = { ...holder, from: 0, runtime: RUNTIME, wake: true };
  const request = { method: "POST" as const, path: ["claims", task, step, "sync"], body };
  pool.http.send(request, WAKE_MS).catch((error) => {
    if (isFenced(error)) return;
    console.warn(`standfast: ${task}/${step} is delayed until one of its calls settles: ${error}`);
  });
}

class WorkerHost implements FunctionHost {
  readonly claim: Schemas["Claim"];
  readonly signal: FunctionHost["signal"];
  readonly clock: () => number;
  readonly begin: FunctionHost["begin"];
  private requestedAt = 0;

  constructor(
    private readonly pool: Pool,
    private readonly attempt: RunningAttempt,
    private readonly onSuspending: (isSuspending: boolean) => void,
  ) {
    this.claim = attempt.claim;
    this.signal = attempt.call.cancellation;
    this.clock = pool.now;
    this.begin = pool.begin?.bind(undefined, attempt.claim);
  }

  get isDraining(): boolean {
    return this.pool.state !== "working";
  }

  handler(name: string): Handler | undefined {
    return this.pool.handlers.get(name);
  }

  get spareSlots(): number {
    return this.pool.spareSlots;
  }

  runCall(
    claim: Schemas["Claim"],
    handler: Handler | undefined,
    isSpare: boolean,
  ): Promise<Completion | undefined> {
    const start = () =>
      this.pool.startCall(claim, handler, this.requestedAt, this.attempt.call.masker);
    const run = () => (isSpare ? this.pool.inSpareSlot(start) : start());
    return this.attempt.kept?.duringCall(run) ?? run();
  }

  log(line: string): void {
    this.attempt.log(line);
  }

  get wake(): () => void {
    const { task, step } = this.claim;
    return wake.bind(undefined, this.pool, { task, step }, this.attempt.holder);
  }

  async sync(request: SyncRequest): Promise<SyncResponse> {
    // Suspending ends the attempt, whose log then takes no more lines.
    if (request.suspend) await this.attempt.flushLog();
    // Once a call is stored, replay will not repeat the lines before it.
    else if (request.calls?.length) void this.attempt.flushLog();
    this.requestedAt = performance.now();
    if (request.suspend) this.onSuspending(true);
    const body = { ...this.attempt.holder, ...request };
    const message = { type: "sync", body, timeoutMs: RESPONSE_MS } as const;
    for (let retries = 0; ; retries++) {
      try {
        const response = await this.attempt.send<SyncResponse>(message, retries > 0);
        if (request.suspend && response.status === "running") this.onSuspending(false);
        return response;
      } catch (error) {
        const answer = reportAnswer(error);
        if (answer === "fenced") return { status: "ended", run: 0, length: 0 };
        if (answer === "denied") throw error;
        if (answer === "refused") {
          throw new Permanent(`the server rejected a call: ${(error as Error).message}`);
        }
        this.attempt.signal.throwIfAborted();
        this.pool.http.warn(error);
        await pause(backoffMs(retries, error), this.attempt.signal);
      }
    }
  }
}
