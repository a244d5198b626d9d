// A worker's attempts and the slots that they occupy.

import { randomUUID } from "node:crypto";
import type { CacheLimits } from "../functions/cache.js";
import type { Completion } from "../functions/protocol.js";
import type { Handler } from "../handler.js";
import type { Http } from "../transport/http.js";
import type { Schemas } from "../types.js";
import { Workspaces } from "../workspace/workspaces.js";
import type { AttemptId, Connection } from "./connection.js";
import { Functions } from "./functions.js";
import { type AttemptHost, type AttemptRequest, RunningAttempt } from "./running-attempt.js";

export class Pool implements AttemptHost {
  readonly id = `ts-${randomUUID()}`;
  readonly handlers = new Map<string, Handler>();
  /** The announced options of the steps that have any. */
  readonly stepDefaults = new Map<string, object>();
  readonly functions: Functions;
  readonly workspaces: Workspaces;
  /** The attempts that are running or not yet reported. */
  readonly attempts = new Set<RunningAttempt>();
  /** The same attempts by key. A store failover can lose a claim and then issue it again. */
  private readonly running = new Map<string, RunningAttempt>();
  connection: Connection | undefined;
  isOldServer = false;
  /** `draining` starts no attempts. `forced` also hands back the running ones. */
  state: "working" | "draining" | "forced" = "working";

  /**
   * The attempts that occupy a slot. An attempt can leave before its report is confirmed, and stays
   * after that if its handler is still running.
   */
  private readonly occupants = new Set<RunningAttempt>();
  private readonly watchers = new Set<() => void>();

  constructor(
    readonly http: Http,
    readonly concurrency: number,
    cache?: CacheLimits,
  ) {
    this.functions = new Functions(this, cache);
    this.workspaces = new Workspaces(http);
  }

  /** The names of all handlers and functions. */
  get names(): string[] {
    return [...new Set([...this.handlers.keys(), ...this.functions.definitions.keys()])];
  }

  get freeSlots(): number {
    return this.concurrency - this.occupants.size;
  }

  /** Runs a claimed attempt, or hands it back during shutdown. */
  start(claim: Schemas["Claim"], requestedAt: number): void {
    if (this.running.has(attemptKey(claim))) {
      this.changed(); // The duplicate has used a credit.
      return;
    }
    const task = this.functions.definitions.get(claim.handler);
    const handler = task
      ? () => this.functions.run(task, attempt)
      : this.handlers.get(claim.handler);
    const attempt: RunningAttempt = new RunningAttempt(this, claim, handler, requestedAt);
    this.occupants.add(attempt);
    this.launch(attempt, this.state === "working" && handler !== undefined);
  }

  /** Runs a call in the slot of its function. Resolves when the call's attempt has ended. */
  startCall(
    claim: Schemas["Claim"],
    handler: Handler | undefined,
    requestedAt: number,
  ): Promise<Completion | undefined> {
    if (this.running.has(attemptKey(claim))) return Promise.resolve(undefined);
    return new Promise((resolve) => {
      this.launch(
        new RunningAttempt(this, claim, handler, requestedAt, resolve),
        handler !== undefined,
      );
    });
  }

  private launch(attempt: RunningAttempt, canRun: boolean): void {
    this.attempts.add(attempt);
    this.running.set(attemptKey(attempt.claim), attempt);
    if (!this.connection) attempt.pollForCancellation();
    if (this.state === "forced") attempt.handle({ type: "force_shutdown" });
    else if (canRun) attempt.prepare();
    else attempt.handle({ type: "shutdown" });
  }

  cancel(id: AttemptId): void {
    this.running.get(attemptKey(id))?.handle({ type: "cancel_notice" });
  }

  drain(): void {
    this.state = "draining";
    this.connection?.drain();
    this.changed();
  }

  force(): void {
    this.state = "forced";
    for (const attempt of this.attempts) attempt.handle({ type: "force_shutdown" });
  }

  request(attempt: RunningAttempt, request: AttemptRequest): Promise<unknown> | undefined {
    request.release &&= this.state === "working" && this.occupants.has(attempt);
    const response = this.connection?.request(attempt.claim, request);
    if (response && request.release) this.occupants.delete(attempt);
    return response;
  }

  release(attempt: RunningAttempt): void {
    if (this.occupants.delete(attempt)) this.changed();
  }

  onEnded(attempt: RunningAttempt): void {
    this.attempts.delete(attempt);
    this.running.delete(attemptKey(attempt.claim));
    this.changed();
  }

  /** Offers free slots to the API, and closes a drained connection after the last report. */
  changed(): void {
    const { connection } = this;
    if (this.state === "working") connection?.offer(this.freeSlots);
    else if (connection?.isDrained && this.attempts.size === 0) connection.close();
    for (const watcher of this.watchers) watcher();
  }

  /** Waits until a condition on the pool's slots, attempts or state holds. */
  until(condition: () => boolean): Promise<void> {
    return new Promise((resolve) => {
      const watcher = () => {
        if (!condition()) return;
        this.watchers.delete(watcher);
        resolve();
      };
      this.watchers.add(watcher);
      watcher();
    });
  }
}

function attemptKey({ task, step, attempt }: AttemptId): string {
  return `${task}/${step}/${attempt}`;
}
