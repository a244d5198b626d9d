// The worker: handler registration, startup and shutdown.

import type { CacheLimits } from "../functions/cache.js";
import { stepDefaults, type TaskDefinition } from "../functions/definitions.js";
import type { Handler, HandlerDefinition } from "../handler.js";
import { SETTINGS } from "../machine/types.js";
import { checkOptions } from "../options.js";
import type { Address } from "../transport/address.js";
import { Http } from "../transport/http.js";
import { TIMER_MS_MAX } from "../transport/retry.js";
import { chosenBuild, Sources } from "./build.js";
import { ClaimKeeper } from "./claim-keeper.js";
import { captureConsole } from "./console.js";
import { withHandlerContext } from "./handler-context.js";
import { Intake } from "./intake.js";
import { Pool } from "./pool.js";
import { guardProcess } from "./process-guard.js";
import { SLOTS_MAX } from "./slot-limit.js";

/** Below the 30 seconds after which container platforms kill a process. */
const GRACE_MS = 20_000;

export interface WorkerOptions extends Address {
  /** The queues to serve. The default is `["default"]`. */
  queues?: string[];
  /**
   * The maximum number of handlers that run at once, across all queues. The default is 8. `"auto"`
   * admits between 8 and 10,000, depending on event loop lag and free memory. Its tasks share as many
   * slots again for the steps beyond the 16 that each can always run at once.
   */
  concurrency?: number | "auto";
  /**
   * How long running attempts may continue during shutdown. The default is 20 seconds. The rest are
   * handed back without using a retry. Functions are handed over after their running steps.
   */
  graceMs?: number;
  /**
   * Whether a handler's uncaught errors and `process.exit` calls fail its attempt instead of ending
   * the process. The default is true for `run`, and false for `serve`.
   */
  guardProcess?: boolean;
  /**
   * Whether the `console` output of tasks and steps is labelled with their IDs, copied to their logs
   * and dropped during replay. The default is true.
   *
   * The label is the prefix `[TASK/STEP]`, or the fields `standfast_task` and `standfast_step` in a
   * line of JSON. Writes to `process.stdout` and `process.stderr` are only dropped during replay.
   * Loggers that write to a file descriptor, such as Pino, are not captured. The lines of a
   * `sensitive` step or task go only to its log.
   */
  captureLogs?: boolean;
  /** Bounds the suspended functions kept in memory. Others are replayed when they resume. */
  cache?: CacheLimits;
  /**
   * Names the version of the code. The default is `STANDFAST_BUILD`, or else a digest of the files
   * that define the tasks and steps, and of those that they import by a relative path.
   */
  build?: string | undefined;
}

export const WORKER_OPTIONS = [
  "url",
  "token",
  "queues",
  "concurrency",
  "graceMs",
  "guardProcess",
  "captureLogs",
  "cache",
  "build",
];

export interface ServeOptions {
  /** Starts a graceful shutdown when it is aborted. */
  signal?: AbortSignal | undefined;
}

/**
 * Runs tasks, steps and handlers. Does not connect until `run` or `serve` is called.
 *
 * It receives steps over one WebSocket. If a proxy blocks WebSockets or a bundle lacks the `ws`
 * package, it warns once and polls over HTTP, which is slower. During an outage it keeps its
 * results and reconnects.
 *
 * **Uncaught errors.** With `guardProcess`, an attempt fails if its code throws from a timer or
 * callback, leaves a rejection unhandled, or calls `process.exit`. Its signal is aborted, and its
 * slot is freed within 5 seconds. After the attempt, such an error is only logged. An error that
 * cannot be traced to an attempt is logged if any are running, and otherwise ends the process. Your
 * own `uncaughtException` and `unhandledRejection` listeners always run, and may exit.
 *
 * **Steps that do not stop.** If a step ignores its aborted signal for 5 seconds, the attempt ends
 * with a warning, but keeps its slot until the code returns.
 *
 * **Steps that block.** While a step blocks the event loop, as `execSync` does, a thread renews the
 * worker's claims until their attempts time out or are cancelled. The worker's other steps wait
 * meanwhile. With `node --permission`, the thread needs `--allow-worker`.
 *
 * **Automatic concurrency.** With `concurrency: "auto"`, a worker starts with 32 slots. It doubles
 * them, up to 10,000, while they are in use, event loop lag is under 50 ms and memory is under 60%
 * full. Above 250 ms or 80%, it removes slots as their attempts end, down to 8. It compares the
 * heap with V8's limit and the process with its container's or machine's memory, and uses the
 * fuller one. It cannot see subprocesses, connection pools, provider quotas or later allocations,
 * so protect those with a step's `concurrency` or `rate`.
 */
export class Worker {
  /** @internal */
  readonly sources = new Sources();
  private readonly build: string | undefined;
  private readonly pool: Pool;
  private readonly intake: Intake;
  private readonly graceMs: number;
  private readonly isGuarded: boolean | undefined;
  private readonly capturesLogs: boolean;
  private running: Promise<void> | undefined;

  constructor(options: WorkerOptions = {}) {
    checkOptions(options, WORKER_OPTIONS);
    checkOptions(options.cache ?? {}, ["functions", "bytes"]);
    const queues = [options.queues ?? "default"].flat();
    const slots = options.concurrency === Infinity ? SLOTS_MAX : (options.concurrency ?? 8);
    if (slots !== "auto" && (!Number.isInteger(slots) || slots < 1)) {
      throw new RangeError('concurrency must be at least 1 and an integer, or "auto"');
    }
    if (queues.length === 0) throw new RangeError("queues: expected at least one queue name");
    this.build = chosenBuild(options.build);
    this.pool = new Pool(new Http(options), slots, options.cache);
    this.intake = new Intake(this.pool, [...new Set(queues)]);
    this.graceMs = Math.min(options.graceMs ?? GRACE_MS, TIMER_MS_MAX);
    this.isGuarded = options.guardProcess;
    this.capturesLogs = options.captureLogs ?? true;
  }

  /** Creates a worker for the `standfast dev` server of a data directory. Throws if it is not running. */
  static async local(folder?: string, options: WorkerOptions = {}): Promise<Worker> {
    const worker = new Worker(options);
    await worker.pool.http.locator.useLocal(folder);
    return worker;
  }

  /** Registers a handler created with `defineHandler`. */
  handler(definition: HandlerDefinition): this;
  /** Registers the handler for steps with `uses: NAME`. */
  handler(name: string, handler: Handler): this;
  handler(first: string | HandlerDefinition, handler?: Handler): this {
    const { name, run } = typeof first === "string" ? { name: first, run: handler } : first;
    if (typeof run !== "function") {
      throw new TypeError(`handler ${name}: expected worker.handler(name, (input, attempt) => …)`);
    }
    this.pool.handlers.set(name, withHandlerContext(run));
    this.sources.add(run, this.handler);
    const defaults = typeof first === "string" ? {} : stepDefaults(first);
    if (Object.keys(defaults).length > 0) this.pool.stepDefaults.set(name, defaults);
    return this;
  }

  /**
   * Registers a durable function, and the steps of its app that name no queue. `owner` has the
   * credentials for the function's `cron` schedule; the default is the worker's own.
   */
  task(definition: TaskDefinition, owner?: Address): this {
    const { name, schedule } = definition;
    this.pool.functions.definitions.set(name, definition);
    this.sources.add(definition.contract?.body ?? definition.body, this.task);
    for (const step of definition.registry.steps.values()) {
      if (!step.options.queue && !this.pool.handlers.has(step.name)) this.handler(step);
    }
    if (schedule) this.intake.schedules.add(definition, owner ? new Http(owner) : this.pool.http);
    return this;
  }

  /** @internal Makes this the worker of a whole app, which announces all of that app's schedules. */
  belongTo(app: string | undefined): void {
    this.intake.schedules.app = { name: app };
  }

  /** Starts a graceful shutdown. A second call skips the rest of the grace period. */
  stop(): void {
    const isFirst = this.pool.state === "working";
    this.intake.stop();
    if (isFirst) this.pool.drain();
    const force = () => {
      this.pool.force();
      setTimeout(() => this.intake.abandon(), SETTINGS.report_limit_ms).unref();
    };
    setTimeout(force, isFirst ? this.graceMs : 0).unref();
  }

  /**
   * Runs until SIGTERM, Ctrl-C or `stop`. If the API rejects the worker, running attempts finish
   * first, and then the error is thrown.
   */
  run(): Promise<void> {
    return this.start("run");
  }

  /**
   * Like `run`, but for a process that belongs to a host such as a web server. It handles no process
   * signals or uncaught errors, and runs until `signal` is aborted or `stop` is called.
   */
  async serve(options: ServeOptions = {}): Promise<void> {
    checkOptions(options, ["signal"]);
    const { signal } = options;
    if (signal?.aborted) return;
    const stop = () => this.stop();
    signal?.addEventListener("abort", stop);
    await this.start("serve").finally(() => signal?.removeEventListener("abort", stop));
  }

  private async start(mode: "run" | "serve"): Promise<void> {
    if (this.pool.names.length === 0)
      throw new Error("a worker needs a handler: see Worker.handler");
    this.running ??= this.work(mode).finally(() => {
      this.running = undefined;
    });
    return this.running;
  }

  private async work(mode: "run" | "serve"): Promise<void> {
    const { pool } = this;
    pool.keeper = new ClaimKeeper(pool.id);
    const ownsProcess = mode === "run";
    const releases = ownsProcess ? [this.stopOnSignals()] : [];
    if (this.isGuarded ?? ownsProcess) releases.push(guardProcess(() => pool.attempts.size > 0));
    if (this.capturesLogs) releases.push(captureConsole());
    const greet = (queues: string[]) =>
      console.error(`standfast: worker ${pool.id} is serving ${queues.join(", ")}`);
    try {
      await this.intake.run(this.build ?? this.sources.digest(), ownsProcess ? greet : undefined);
    } finally {
      if (pool.state === "working" && pool.attempts.size > 0) this.stop();
      await pool.until(() => pool.attempts.size === 0);
      pool.keeper.close();
      await pool.workspaces.close();
      for (const release of releases) release();
    }
  }

  private stopOnSignals(): () => void {
    const stop = () => this.stop();
    process.on("SIGTERM", stop).on("SIGINT", stop);
    return () => void process.off("SIGTERM", stop).off("SIGINT", stop);
  }
}
