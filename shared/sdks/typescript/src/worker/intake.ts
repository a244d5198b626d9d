// Obtains claims for a worker: over a WebSocket if possible, and otherwise by HTTP long polling.

import { randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { ApiError } from "../errors.js";
import { taskDefaults } from "../functions/definitions.js";
import { backoffMs, isTransient, pause } from "../transport/retry.js";
import { loadWebSocket } from "../transport/websocket.js";
import type { Schemas } from "../types.js";
import { Connection, type ConnectionListener } from "./connection.js";
import type { Pool } from "./pool.js";
import { DeclaredSchedules } from "./schedules.js";

/** How long one HTTP claim waits for a step. */
const CLAIM_MS = 20_000;
/** How long the worker polls before it tries a WebSocket again. Doubles after each failure. */
const FALLBACK_MS = 2000;
const FALLBACK_MS_MAX = 120_000;
/** A connection that lasted this long resets the backoff. */
const STABLE_MS = 5000;
/** After this many short-lived connections in a row, WebSockets count as unavailable. */
const UNSTABLE_MAX = 3;
/** How long the final announcement may delay shutdown. */
const LEAVE_MS = 2000;

export class Intake {
  readonly schedules = new DeclaredSchedules();
  private readonly stopping = new AbortController();
  /** Aborted when shutdown no longer waits for an unresponsive API. */
  private readonly abandoning = new AbortController();
  private build = "";
  private isAnnounced = false;
  private hasWarned = false;

  constructor(
    private readonly pool: Pool,
    private readonly queues: string[],
  ) {}

  /** Obtains claims until `stop` is called. Throws if the API rejects the worker. */
  async run(build: string, onAccepted?: (queues: string[]) => void): Promise<void> {
    this.build = build;
    const { signal } = this.stopping;
    let failures = 0;
    let wasAccepted = false;
    try {
      while (!signal.aborted) {
        const announced = await this.retrying(() => this.announce(false, signal));
        await this.retrying(() => this.schedules.apply(build, signal));
        if (!announced || signal.aborted) return;
        if (!wasAccepted) onAccepted?.(this.queues);
        wasAccepted = true;
        const startedAt = performance.now();
        const { wasOpen, reason } = await this.connect();
        if (signal.aborted) return;
        if (reason instanceof ApiError && !reason.passes) throw reason;
        failures = wasOpen && performance.now() - startedAt >= STABLE_MS ? 0 : failures + 1;
        if (wasOpen && failures <= UNSTABLE_MAX) {
          await pause(backoffMs(failures, reason), signal);
          continue;
        }
        if (!this.hasWarned && !(reason instanceof ApiError)) {
          this.hasWarned = true;
          console.warn(`standfast: no WebSocket (${reason.message}); using slower HTTP polling`);
        }
        const durationMs = Math.min(FALLBACK_MS * 2 ** (failures - 1), FALLBACK_MS_MAX);
        await this.poll(announced.again_ms, performance.now() + durationMs);
      }
    } finally {
      for (const attempt of this.pool.attempts.values()) attempt.pollForCancellation();
      if (this.isAnnounced) await this.leave();
    }
  }

  stop(): void {
    this.stopping.abort();
  }

  /** Stops waiting for the API to confirm that it sends no more claims. */
  abandon(): void {
    this.abandoning.abort();
    this.pool.connection?.close();
  }

  /** Serves one WebSocket connection until it closes. */
  private async connect(): Promise<{ wasOpen: boolean; reason: Error }> {
    const { pool } = this;
    try {
      const Socket = await loadWebSocket();
      if (!Socket) throw new Error("the package `ws` could not be loaded");
      const endpoint = await pool.http.locator.endpoint();
      this.stopping.signal.throwIfAborted();
      pool.connection = new Connection(Socket, endpoint, this.listener());
      const reason = await pool.connection.closed;
      return { wasOpen: pool.connection.wasWelcomed, reason };
    } catch (error) {
      return { wasOpen: false, reason: error as Error };
    } finally {
      pool.connection = undefined;
    }
  }

  private listener(): ConnectionListener {
    const { pool } = this;
    return {
      hello: () => ({
        body: { ...this.announcement(false), concurrency: pool.concurrencyMax },
        attempts: [...pool.attempts.values()].map(({ claim: { task, step, attempt } }) => ({
          task,
          step,
          attempt,
        })),
      }),
      onWelcome: () => {
        // Cancellations may have been missed while there was no connection.
        for (const attempt of pool.attempts.values()) attempt.handle({ type: "cancel_notice" });
        pool.publishLimit();
      },
      onClaim: (claim, requestedAt) => pool.start(claim, requestedAt),
      onCancel: (attempt) => pool.cancel(attempt),
      onDrained: () => {
        this.isAnnounced = false;
        pool.changed();
      },
    };
  }

  /** Claims over HTTP until a deadline. No request is outstanding when this returns. */
  private async poll(announceMs: number, deadline: number): Promise<void> {
    const { pool } = this;
    const done = new AbortController();
    const announcing = this.keepAnnouncing(announceMs, done.signal);
    for (const attempt of pool.attempts.values()) attempt.pollForCancellation();
    try {
      while (pool.state === "working" && performance.now() < deadline) {
        await pool.until(() => pool.freeSlots > 0 || pool.state !== "working");
        const key = randomUUID(); // a retry returns the same claim
        const body = this.claimRequest(deadline);
        const call = { method: "POST" as const, path: ["claims"], body, key, waitMs: CLAIM_MS };
        await this.retrying(async () => {
          const requestedAt = performance.now();
          const claim = await pool.http.once<Schemas["Claim"] | undefined>(
            call,
            this.abandoning.signal,
          );
          if (claim) pool.start(claim, requestedAt);
        });
      }
    } finally {
      done.abort();
      await announcing;
    }
  }

  private claimRequest(deadline: number): object {
    const { pool, queues } = this;
    const wait_ms = Math.min(CLAIM_MS, Math.max(0, Math.ceil(deadline - performance.now())));
    return { worker: pool.id, build: this.build, handlers: pool.names, queues, wait_ms };
  }

  private async keepAnnouncing(intervalMs: number, done: AbortSignal): Promise<void> {
    const signal = AbortSignal.any([done, this.stopping.signal]);
    for (let delay = intervalMs; !signal.aborted;) {
      await pause(delay, signal);
      delay = (await this.announce(false, signal).catch(() => undefined))?.again_ms ?? 1000;
    }
    // Leaving ends the waiting claim, but only once that request has arrived, so it is repeated.
    for (let retries = 0; !done.aborted; retries++) {
      await this.leave();
      await pause(backoffMs(retries), done);
    }
  }

  /** Withdraws the announcement. If that fails, it expires. */
  private async leave(): Promise<void> {
    await this.announce(true, AbortSignal.timeout(LEAVE_MS)).catch(() => {});
  }

  private async announce(leaving: boolean, signal: AbortSignal): Promise<Schemas["Announced"]> {
    const { pool } = this;
    const call = { method: "POST" as const, path: ["workers"], body: this.announcement(leaving) };
    const announced = await pool.http.once<Schemas["Announced"]>(call, signal);
    this.isAnnounced = !leaving;
    if (!leaving) pool.keeper?.connect(await pool.http.locator.endpoint());
    return announced;
  }

  private announcement(leaving: boolean): Schemas["Announce"] {
    const { id, names, functions, stepDefaults, concurrency, freeSlots } = this.pool;
    const defaults = [...functions.definitions].map(([name, task]) => [name, taskDefaults(task)]);
    return {
      worker: id,
      queues: this.queues,
      handlers: names.map((name) => ({ name })),
      concurrency,
      running: concurrency - freeSlots,
      leaving,
      ...(defaults.length > 0 && { functions: Object.fromEntries(defaults) }),
      ...(stepDefaults.size > 0 && { steps: Object.fromEntries(stepDefaults) }),
      ...this.schedules.announced,
      build: this.build,
      host: hostname(),
      pid: process.pid,
    };
  }

  /** Retries while the API is unavailable. Returns `undefined` once the worker is stopping. */
  private async retrying<T>(call: () => Promise<T>): Promise<T | undefined> {
    const { signal } = this.stopping;
    for (let retries = 0; !signal.aborted; retries++) {
      try {
        return await call();
      } catch (error) {
        if (signal.aborted) break;
        if (!isTransient(error)) throw error;
        this.pool.http.warn(error);
        await pause(backoffMs(retries, error), signal);
      }
    }
    return undefined;
  }
}
