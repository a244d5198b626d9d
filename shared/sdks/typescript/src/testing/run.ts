// Drives one task on the test server until it ends or is stuck, and reads its outcome.

import { isDeepStrictEqual } from "node:util";
import { outputOf } from "../client/waiting.js";
import type { Registry } from "../functions/definitions.js";
import type { Schemas } from "../types.js";
import { durationMs } from "../values/duration.js";
import { COUNTED, fromMicros } from "../worker/costs.js";
import { keyOf } from "./calls.js";
import { blocked, ReplayMismatch, TaskStuck } from "./errors.js";
import type { Hold, State } from "./namespace.js";
import type { TaskRun } from "./scenario.js";
import type { Script } from "./script.js";
import { TestWorker } from "./worker.js";
import type { World } from "./world.js";

const CANCEL = "the test cancelled it";

type Ending = Pick<TaskRun<unknown>, "status" | "output" | "error"> & { task: string };

export class Run {
  readonly worker: TestWorker;
  /** Whether the scenario's `cancel` has stopped the task. */
  isCancelled = false;
  /** Whether the task got as far as it can, so that it has made all its calls. */
  hasStopped = false;

  constructor(
    private readonly world: World,
    registry: Registry,
    private readonly script: Script,
  ) {
    this.worker = new TestWorker(world, registry, script);
  }

  /** Runs a submitted task and its continuations. */
  async finish(root: string): Promise<TaskRun<unknown>> {
    const { job, scenario, timeline, startedAt } = this.world;
    job.roles.set(root, "root");
    const { cancel } = scenario;
    const { after, mode = "halt" } = typeof cancel === "object" ? cancel : { after: cancel };
    if (after !== undefined)
      timeline.at(startedAt + durationMs(after), () => this.stop(root, mode));
    for (;;) {
      const ending = await this.advance(root);
      if (ending) return this.read(ending);
    }
  }

  /** Does the most urgent thing. Time passes only if there is nothing else to do. */
  private async advance(root: string): Promise<Ending | undefined> {
    const { timeline } = this.world;
    await timeline.rest();
    if (await timeline.fire()) return undefined;
    const { changes } = timeline;
    const state = await this.script.answer();
    if (await this.worker.claim(state.ready)) return undefined;
    // A claim that was refused may have held the task, stopped it or set a timer.
    const isOutdated = async () => !isDeepStrictEqual(state, await this.script.answer());
    if (state.ready.length > 0 && (await isOutdated())) return undefined;
    await this.worker.deliverCancellations();
    const result = await this.result(root);
    if (timeline.changes !== changes) return undefined;
    // A running step withdraws its request for more budget if it succeeds without.
    const isFinal = ({ reason }: Hold) => reason !== "limit" || !timeline.isBusy;
    const hold = state.holds.find((it) => it.class === "blocked" && isFinal(it));
    const now_ms = Math.min(state.next_ms ?? Infinity, timeline.next);
    const hasEnded = ["completed", "failed", "cancelled"].includes(result.state);
    this.hasStopped = hasEnded || hold !== undefined || (now_ms === Infinity && !timeline.isBusy);
    if (hasEnded) return this.ending(result);
    if (hold) return this.blockedBy(hold);
    if (this.hasStopped) throw stuck(state);
    if (now_ms > timeline.now && (await timeline.mayReach(now_ms))) await this.setClock(now_ms);
    return undefined;
  }

  private async setClock(now_ms: number): Promise<void> {
    this.world.timeline.now = now_ms;
    await this.world.namespace.post("/test/clock", { now_ms });
  }

  /** Returns the result of the latest generation. */
  private result(root: string): Promise<Schemas["TaskResult"]> {
    return this.world.namespace.get(["tasks", root, "result"], { follow: "true" });
  }

  private async stop(root: string, mode: string): Promise<void> {
    const { task, status } = await this.result(root);
    if (status !== "pending") return;
    await this.world.namespace.post(["tasks", task, "stop"], { mode, reason: CANCEL });
    this.isCancelled = true;
    await this.worker.deliverCancellations();
  }

  private ending(result: Schemas["TaskResult"]): Ending {
    const { task } = result;
    const status = result.status as Ending["status"];
    if (status === "cancelled" && this.isCancelled) return { task, status, output: null };
    try {
      return { task, status, output: outputOf(result) };
    } catch (error) {
      return { task, status, output: null, error };
    }
  }

  /** Returns the error of the task's own code, or throws why else an operator is needed. */
  private async blockedBy({ task, step, reason, message }: Hold): Promise<Ending> {
    const { namespace, job } = this.world;
    const { errors, missing } = this.worker;
    const key = keyOf({ task, step: step ?? "" });
    if (step && reason === "replay_mismatch") {
      const { hold } = await namespace.client.step(task, step);
      const call = hold?.call ?? step;
      throw new ReplayMismatch(call, missing.get(key) === call ? "missing" : "changed");
    }
    const isOwnCode = step === "main" && reason === "failures" && job.roles.get(task) === "root";
    const error = errors.get(key);
    if (isOwnCode && errors.has(key)) return { task, status: "blocked", output: null, error };
    throw blocked(`${step ? `${step}: ` : ""}${message} (${reason})`, error);
  }

  private async read({ task, ...ending }: Ending): Promise<TaskRun<unknown>> {
    const { namespace, recording, calls, timeline, startedAt } = this.world;
    const { client } = namespace;
    const [view, { values }, lease, journal, ...cleanups] = await Promise.all([
      client.get(task),
      namespace.get<Schemas["PublishedValues"]>(["tasks", task, "published"]),
      client.lease(task),
      client.journal(task),
      ...calls.cleanups.values().map((it) => client.step(it.task, it.step)),
    ]);
    this.script.noteEntries(task, journal.entries);
    const micros = lease.leased ? lease.spent_micros : { usd: view.cost_usd_micros };
    const meters = Object.entries({ ...this.worker.costs.total(), ...fromMicros(micros) });
    const unfinished = cleanups.filter(({ state }) => state !== "succeeded");
    return {
      ...recording,
      ...ending,
      cleanupErrors: unfinished.map(({ failure, state }) => failure?.message ?? `it is ${state}`),
      published: values,
      labels: view.labels ?? {},
      cost: Object.fromEntries(meters.filter(([name, sum]) => sum > 0 && !COUNTED.includes(name))),
      elapsedMs: timeline.now - startedAt,
      journal,
    };
  }
}

function stuck({ holds, ready }: State): TaskStuck {
  const waits = [...holds.filter(({ reason }) => reason !== "task"), ...ready];
  return new TaskStuck(
    `the task would wait forever for ${waits.map(({ step, task }) => step ?? task).join(", ")}; ` +
      "add a response to the scenario's `approvals`, `signals`, `callbacks` or `inputs`",
  );
}
