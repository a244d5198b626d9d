// Lets the engine decide what the `limits` and `data` of `runHandler` allow.

import type { Schemas } from "../types.js";
import type { Cost, Headroom } from "../worker/costs.js";
import { Masker } from "../worker/masker.js";
import { MemoryBackend } from "../worker/memory-backend.js";
import { Pool } from "../worker/pool.js";
import { RunningAttempt } from "../worker/running-attempt.js";
import { Namespace } from "./namespace.js";

const HANDLER = "handler";

export class LeasedBackend extends MemoryBackend {
  private readonly namespace = new Namespace();
  private claimed: Promise<RunningAttempt> | undefined;

  override async source(name: string, version: string): Promise<void> {
    if (this.options.data) await (await this.attempt()).source(name, version);
    await super.source(name, version);
  }

  override async reserve(cost: Cost): Promise<void> {
    const total = this.additions.costs.total(cost);
    if (this.options.limits) await (await this.attempt()).reserve(total);
  }

  override async headroom(total: Cost): Promise<Headroom> {
    return this.options.limits ? (await this.attempt()).headroom(total) : super.headroom(total);
  }

  close(): void {
    this.namespace.close();
  }

  /** Returns an attempt under that lease. It runs no handler, and only sends requests. */
  private attempt(): Promise<RunningAttempt> {
    this.claimed ??= this.claimStep();
    return this.claimed;
  }

  private async claimStep(): Promise<RunningAttempt> {
    const { namespace } = this;
    const { limits, data } = this.options;
    const pool = new Pool(namespace, 1);
    const plan = { function: HANDLER, wait_for_handlers: true, lease: { limits, data } };
    const request = { worker: pool.id, queue: "default", handlers: [HANDLER] };
    await namespace.open(Date.now());
    await namespace.post(["tasks"], { plan });
    const claim = await namespace.post<Schemas["Claim"]>(["claims"], request);
    return new RunningAttempt(pool, claim, undefined, 0, new Masker());
  }
}
