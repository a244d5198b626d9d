// Lets the engine decide on the `limits`, `data` and repeated effects of `runHandler`.

import { copy } from "../codec.js";
import { Permanent } from "../errors.js";
import type { Schemas } from "../types.js";
import type { Effect } from "../worker/attempt.js";
import type { Cost, Headroom } from "../worker/costs.js";
import { Masker } from "../worker/masker.js";
import { MemoryBackend } from "../worker/memory-backend.js";
import { Pool } from "../worker/pool.js";
import { RunningAttempt } from "../worker/running-attempt.js";
import { Namespace, type State } from "./namespace.js";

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

  override async effect(effect: Effect<unknown>): Promise<unknown> {
    const { name } = effect;
    const { requests = {}, receipts = {} } = this.options;
    const sent = this.recorded.effects.find((it) => it.name === name);
    if (sent) await checkRepeat(effect, sent.request);
    else if (Object.hasOwn(requests, name)) await checkRepeat(effect, requests[name]);
    if (!sent && !Object.hasOwn(receipts, name)) return super.effect(effect);
    return copy(sent ? sent.receipt : receipts[name], "receipt");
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
    const { limits, data } = this.options;
    const pool = new Pool(this.namespace, 1);
    const claim = await claimIn(this.namespace, pool.id, { limits, data });
    return new RunningAttempt(pool, claim, undefined, 0, new Masker());
  }
}

async function claimIn(namespace: Namespace, worker: string, lease: object) {
  await namespace.open(Date.now());
  await namespace.post(["tasks"], { plan: { function: HANDLER, wait_for_handlers: true, lease } });
  const request = { worker, queue: "default", handlers: [HANDLER] };
  return namespace.post<Schemas["Claim"]>(["claims"], request);
}

/** Throws unless the engine would answer an effect with the receipt of an earlier request. */
async function checkRepeat(effect: Effect<unknown>, earlierRequest: unknown): Promise<void> {
  const namespace = new Namespace();
  try {
    const { task, step, attempt, epoch } = await claimIn(namespace, HANDLER, {});
    const path = ["claims", task, step, "effects", effect.name];
    const holder = { worker: HANDLER, attempt, epoch };
    const intend = (request: unknown) =>
      namespace.post<Schemas["IntentAnswer"]>(path, {
        ...holder,
        class: effect.class,
        request: copy(request, "request"),
      });
    await intend(earlierRequest);
    await namespace.post([...path, "receipt"], { ...holder, receipt: null });
    if ((await intend(effect.request)).do === "kept") return;
    throw new Permanent((await namespace.get<State>("/test/state")).holds[0]?.message);
  } finally {
    namespace.close();
  }
}
