// A worker's attempts and the slots that they occupy.

import { randomUUID } from "node:crypto";
import type { CacheLimits } from "../functions/cache.js";
import type { Beginning, Completion } from "../functions/protocol.js";
import type { Handler } from "../handler.js";
import { withoutSpan } from "../tracing.js";
import { TransientMap, TransientSet } from "../transient.js";
import type { Http } from "../transport/http.js";
import type { Schemas } from "../types.js";
import { Workspaces } from "../workspace/workspaces.js";
import { AutoSlots } from "./auto-slots.js";
import type { ClaimKeeper } from "./claim-keeper.js";
import { SYSTEM_CLOCK } from "./clock.js";
import type { AttemptId, Connection } from "./connection.js";
import { Functions } from "./functions.js";
import { Masker } from "./masker.js";
import { type AttemptHost, type AttemptRequest, RunningAttempt } from "./running-attempt.js";
import { SLOTS_MAX } from "./slot-limit.js";

/** Credit cannot be revoked, so a worker whose limit may shrink leaves at most this much unused. */
const AUTO_CREDIT_MAX = 256;
/** It offers less than that, so that completions can still pass their slots to the next steps. */
const AUTO_OFFER_MAX = 128;

export class Pool implements AttemptHost {
  readonly id = `ts-${randomUUID()}`;
  readonly handlers = new Map<string, Handler>();
  /** The announced options of the steps that have any. */
  readonly stepDefaults = new Map<string, { sensitive?: unknown }>();
  readonly functions: Functions;
  readonly workspaces: Workspaces;
  readonly concurrencyMax: number;
  /** The time by which the native timers of functions are measured. */
  now = SYSTEM_CLOCK.now;
  /** A test kit replaces the real time and the random seed with which a function begins. */
  begin: ((claim: Schemas["Claim"]) => Beginning) | undefined;
  /**
   * The attempts that are running or not yet reported, by `attemptKey`. A store failover can lose a
   * claim and then issue it again.
   */
  readonly attempts = new TransientMap<string, RunningAttempt>();
  connection: Connection | undefined;
  /** Set once the worker runs. The test kit's claims need none, because its clock is virtual. */
  keeper: ClaimKeeper | undefined;
  /** `draining` starts no attempts. `forced` also hands back the running ones. */
  state: "working" | "draining" | "forced" = "working";

  /**
   * The attempts that occupy a slot. An attempt can leave before its report is confirmed, and stays
   * after that if its handler is still running.
   */
  private readonly occupants = new TransientSet<RunningAttempt>();
  /** The attempts whose slots return to the API with a report that is not confirmed yet. */
  private readonly releasing = new TransientSet<RunningAttempt>();
  /** The running calls for which the slots of their functions had no room. */
  private spares = 0;
  private readonly auto: AutoSlots | undefined;
  private readonly watchers = new Set<() => void>();

  constructor(
    readonly http: Http,
    concurrency: number | "auto",
    cache?: CacheLimits,
  ) {
    this.concurrencyMax = concurrency === "auto" ? SLOTS_MAX : concurrency;
    const used = () => Math.max(this.occupants.size + this.releasing.size, this.spares);
    if (concurrency === "auto") this.auto = new AutoSlots(used, () => this.publishLimit());
    this.functions = new Functions(this, cache);
    this.workspaces = new Workspaces(http);
  }

  /** The names of all handlers and functions. */
  get names(): string[] {
    return [...new Set([...this.handlers.keys(), ...this.functions.definitions.keys()])];
  }

  /** The current limit of slots. */
  get concurrency(): number {
    return this.auto?.limit ?? this.concurrencyMax;
  }

  /** Negative if the limit has shrunk below the slots in use. */
  get freeSlots(): number {
    return this.concurrency - this.occupants.size;
  }

  /** The free slots for calls that exceed their functions' own. The API has no credit for these. */
  get spareSlots(): number {
    return Math.max(0, this.concurrency - this.spares);
  }

  private get credit(): number {
    return this.connection?.credit ?? 0;
  }

  /** Runs a claimed attempt, or hands it back during shutdown. */
  start(claim: Schemas["Claim"], requestedAt: number): void {
    const key = attemptKey(claim);
    if (this.attempts.has(key)) {
      this.changed(); // The duplicate has used a credit.
      return;
    }
    const task = this.functions.definitions.get(claim.handler);
    const handler = task
      ? () => this.functions.run(task, attempt)
      : this.handlers.get(claim.handler);
    const masker = new Masker();
    masker.addInput(claim.input, claim.sensitive, this.stepDefaults.get(claim.handler)?.sensitive);
    const attempt: RunningAttempt = this.createAttempt(claim, handler, requestedAt, masker);
    this.occupants.add(attempt);
    withoutSpan(() => this.launch(attempt, key, this.state === "working" && handler !== undefined));
    this.auto?.observe();
    if (this.auto && this.credit <= AUTO_OFFER_MAX / 2) this.changed();
  }

  /** Runs a call in the slot of its function. Resolves when the call's attempt has ended. */
  startCall(
    claim: Schemas["Claim"],
    handler: Handler | undefined,
    requestedAt: number,
    masker: Masker,
  ): Promise<Completion | undefined> {
    const key = attemptKey(claim);
    if (this.attempts.has(key)) return Promise.resolve(undefined);
    return new Promise((resolve) => {
      this.launch(
        this.createAttempt(claim, handler, requestedAt, masker, resolve),
        key,
        handler !== undefined,
      );
    });
  }

  inSpareSlot<T>(run: () => Promise<T>): Promise<T> {
    this.spares++;
    this.auto?.observe();
    return run().finally(() => this.spares--);
  }

  /** `onEnded` is set for a call that its function has claimed. */
  protected createAttempt(
    claim: Schemas["Claim"],
    handler: Handler | undefined,
    requestedAt: number,
    masker: Masker,
    onEnded?: (completion: Completion | undefined) => void,
  ): RunningAttempt {
    return new RunningAttempt(this, claim, handler, requestedAt, masker, onEnded);
  }

  private launch(attempt: RunningAttempt, key: string, canRun: boolean): void {
    attempt.key = key;
    this.attempts.set(key, attempt);
    if (!this.connection) attempt.pollForCancellation();
    if (this.state === "forced") attempt.handle({ type: "force_shutdown" });
    else if (canRun) attempt.prepare();
    else attempt.handle({ type: "shutdown" });
  }

  cancel(id: AttemptId): void {
    this.attempts.get(attemptKey(id))?.handle({ type: "cancel_notice" });
  }

  drain(): void {
    this.state = "draining";
    this.connection?.drain();
    this.changed();
  }

  force(): void {
    this.state = "forced";
    for (const attempt of this.attempts.values()) attempt.handle({ type: "force_shutdown" });
  }

  request(attempt: RunningAttempt, request: AttemptRequest): Promise<unknown> | undefined {
    request.release &&= this.state === "working" && this.occupants.has(attempt);
    if (this.auto) request.release &&= this.credit < Math.min(this.freeSlots + 1, AUTO_CREDIT_MAX);
    const response = this.connection?.request(attempt.claim, request);
    if (response && request.release) {
      this.occupants.delete(attempt);
      this.releasing.add(attempt);
    }
    return response;
  }

  release(attempt: RunningAttempt): void {
    if (this.occupants.delete(attempt)) this.changed();
  }

  onEnded(attempt: RunningAttempt): void {
    this.attempts.delete(attempt.key);
    this.releasing.delete(attempt);
    this.changed();
  }

  /** Applies the limit to the connection, when either is new. */
  publishLimit(): void {
    if (this.auto && this.state === "working") this.connection?.reportLimit(this.concurrency);
    this.changed();
  }

  /** Offers free slots to the API, and closes a drained connection after the last report. */
  changed(): void {
    const { connection } = this;
    const offered = Math.min(this.freeSlots, this.auto ? AUTO_OFFER_MAX : Infinity);
    if (this.state === "working") connection?.offer(offered);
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
