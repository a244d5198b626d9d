// The real worker's pool, with a scenario's fakes and an injected crash.

import { copy, type Snapshot } from "../codec.js";
import { stepHandler } from "../functions/bodies.js";
import { type Registry, stepDefaults, taskDefaults } from "../functions/definitions.js";
import { digest } from "../functions/identity.js";
import type { CallMessage, Completion, SyncRequest, SyncResponse } from "../functions/protocol.js";
import { WRITER_MARK } from "../functions/recorded.js";
import type { Handler } from "../handler.js";
import type { Schemas } from "../types.js";
import { isFenced } from "../worker/answers.js";
import { type Cost, Costs } from "../worker/costs.js";
import { withHandlerContext } from "../worker/handler-context.js";
import type { Masker } from "../worker/masker.js";
import { Pool } from "../worker/pool.js";
import type { AttemptRequest, RunningAttempt } from "../worker/running-attempt.js";
import { RecordedAttempt } from "./attempt.js";
import { calleeOf, keyOf } from "./calls.js";
import { notDefined } from "./errors.js";
import type { State } from "./namespace.js";
import { delayOf, undelayed } from "./scenario.js";
import type { Script } from "./script.js";
import type { World } from "./world.js";

/** The default of a worker. It bounds the calls beyond those that a function can always run. */
const CONCURRENCY = 8;
/** The waits that the engine handles without a worker. */
const WAITS = ["timer", "task", "approval", "input", "signal"];
/** The requests that a closed worker answers itself, so that its attempts end. */
const LIFECYCLE: AttemptRequest["type"][] = ["heartbeat", "complete", "hand_back", "sync"];
const ENDED: SyncResponse = { status: "ended", run: 0, length: 0 };

interface Report {
  outcome: { status: string; output: Snapshot };
  cost: Cost | undefined;
}

type Ready = State["ready"][number];

export class TestWorker extends Pool {
  /** By `keyOf`, what the last attempt of a step or function has thrown. */
  readonly errors = new Map<string, unknown>();
  /** By `keyOf`, the recorded call that a function has last reported as missing. */
  readonly missing = new Map<string, string>();
  /** The engine counts meters other than `usd` only under a lease. */
  readonly costs = new Costs();
  /** The `keyOf` the function that has crashed, until it runs again. */
  private crashed: string | undefined;

  constructor(
    private readonly world: World,
    private readonly registry: Registry,
    private readonly script: Script,
  ) {
    const { namespace, timeline, scenario } = world;
    super(
      namespace.watchedBy((request) => timeline.during(request)),
      CONCURRENCY,
    );
    this.now = () => timeline.now;
    this.begin = (claim) => ({ started_at_ms: timeline.now, seed: digest(keyOf(claim), 32) });
    for (const name of Object.keys(scenario.fakes ?? {})) this.addUndefined(name);
    for (const [name, task] of registry.tasks) this.functions.definitions.set(name, task);
    for (const [name, step] of registry.steps) {
      this.handlers.set(name, withHandlerContext(step.run));
      this.stepDefaults.set(name, stepDefaults(step));
    }
  }

  async announce(): Promise<void> {
    const { tasks, queue = "default" } = this.registry;
    await this.world.namespace.post(["workers"], {
      worker: this.id,
      queues: [queue],
      handlers: this.names.map((name) => ({ name })),
      functions: new Map([...tasks].map(([name, task]) => [name, taskDefaults(task)])),
      steps: this.stepDefaults,
    });
  }

  /** Starts one step, or all if other code is slow. Returns false if none could start. */
  async claim(ready: Ready[]): Promise<boolean> {
    const { namespace, timeline } = this.world;
    const { isBusy } = timeline;
    // A function that has crashed keeps its turn, so that the crash decides no race.
    const rank = (it: Ready) => Number(keyOf(it) !== this.crashed);
    let hasStarted = false;
    for (const { queue, ...step } of ready.toSorted((one, other) => rank(one) - rank(other))) {
      const request = { worker: this.id, handlers: this.names, queue, step };
      const claim = await namespace.post<Schemas["Claim"] | undefined>(["claims"], request);
      if (!claim) continue;
      this.crashed = undefined;
      this.start(claim, 0);
      hasStarted = true;
      if (!isBusy) break;
    }
    return hasStarted;
  }

  /** Notifies the attempts that the engine wants to stop. */
  async deliverCancellations(): Promise<void> {
    for (const attempt of [...this.attempts.values()] as RecordedAttempt[]) {
      if (attempt.isNotified) continue;
      const path = ["claims", attempt.claim.task, attempt.claim.step, "control"];
      const { stop } = await this.world.namespace
        .get<Schemas["ControlAnswer"]>(path, attempt.holder)
        .catch((error) => (isFenced(error) ? { stop: true } : Promise.reject(error)));
      attempt.isNotified = stop;
      if (stop) attempt.handle({ type: "cancel_notice" });
    }
  }

  async close(): Promise<void> {
    this.drain();
    this.force();
    await this.workspaces.close();
  }

  override request(attempt: RunningAttempt, { type, body }: AttemptRequest) {
    if (!LIFECYCLE.includes(type)) return undefined;
    if (this.state !== "working") return Promise.resolve(ENDED);
    if (type === "sync") return this.world.timeline.during(this.sync(attempt, body as SyncRequest));
    if (type === "complete") this.record(attempt as RecordedAttempt, body as Report);
    return undefined;
  }

  override onEnded(attempt: RunningAttempt): void {
    super.onEnded(attempt);
    this.world.timeline.setBusy(attempt, false);
  }

  protected override createAttempt(
    claim: Schemas["Claim"],
    given: Handler | undefined,
    _requestedAt: number,
    masker: Masker,
    onEnded?: (completion: Completion | undefined) => void,
  ): RunningAttempt {
    const { timeline, recording, calls, job, scenario } = this.world;
    const { task, step, handler: name } = claim;
    const call = calls.get(task, step);
    const isFunction = !onEnded && this.functions.definitions.has(name);
    const isExempt = call?.isCheckpoint || (isFunction && job.roles.get(task) === "root");
    const fake = isExempt ? undefined : scenario.fakes?.[name];
    const body = fake ? this.handlerOfFake(name, undelayed(fake), call?.kind) : given;
    const ms = delayOf(fake);
    const handler: Handler = async (input, context) => {
      if (fake || !(isFunction || call?.isCheckpoint)) {
        recording.calls.push({ step, name, input: attempt.input });
      }
      this.errors.delete(keyOf(claim));
      try {
        if (ms > 0) await this.skip(attempt, ms);
        return await body?.(copy(input, "input"), context);
      } catch (error) {
        if (!attempt.call.cancellation.aborted) this.errors.set(keyOf(claim), error);
        throw error;
      }
    };
    const clock = ms > 0 ? timeline.skippingClock() : timeline.realClock();
    const terms = { claim, handler, masker, onEnded, clock, hasInput: call?.hasInput ?? true };
    const attempt: RecordedAttempt = new RecordedAttempt(this, recording, terms);
    this.script.noteStarted(claim);
    timeline.setBusy(attempt, true);
    return attempt;
  }

  private record(attempt: RecordedAttempt, { outcome, cost }: Report): void {
    const { task, step } = attempt.claim;
    const hasSucceeded = outcome.status === "succeeded";
    this.costs.add({ ...(hasSucceeded && this.world.calls.get(task, step)?.estimate), ...cost });
    if (hasSucceeded) attempt.recordSuccess(outcome.output);
  }

  /** A fake runs with the schemas and middleware of the step that it replaces. */
  private handlerOfFake(name: string, fake: Handler, kind: CallMessage["kind"]): Handler {
    const defined = kind === "inline" ? undefined : this.registry.steps.get(name);
    return defined?.handlerFor(fake) ?? stepHandler({ name }, fake, this.registry);
  }

  /** Waits in skipped time, unless the attempt is cancelled. */
  private skip(attempt: RunningAttempt, ms: number): Promise<void> {
    const { timeline } = this.world;
    const { signal } = attempt;
    timeline.setBusy(attempt, false);
    return new Promise((resolve, reject) => {
      const resume = () => {
        cancel();
        signal.removeEventListener("abort", resume);
        timeline.setBusy(attempt, true);
        if (signal.aborted) reject(signal.reason);
        else resolve();
      };
      const cancel = timeline.at(timeline.now + ms, resume);
      signal.addEventListener("abort", resume);
    });
  }

  /** Adds a handler that fails the test unless a fake replaces it. */
  private addUndefined(name: string): void {
    this.handlers.set(name, () => this.world.timeline.fail(notDefined(name)));
  }

  /** Announces the handlers and child tasks of other apps, so that their steps reach this worker. */
  private async announceCallees(calls: CallMessage[]): Promise<void> {
    const { names } = this;
    const callees = calls.filter(({ kind = "step" }) => kind === "step").map(calleeOf);
    const unknown = callees.filter((name) => !WAITS.includes(name) && !names.includes(name));
    for (const name of unknown) this.addUndefined(name);
    if (unknown.length > 0) await this.announce();
  }

  private async sync(attempt: RunningAttempt, given: SyncRequest): Promise<SyncResponse> {
    const { calls, timeline, crashAt, scenario } = this.world;
    const { task } = attempt.claim;
    const request = { ...given, calls: given.calls?.map((call) => this.adapt(task, call)) ?? [] };
    const added = calls.newIn(task, request);
    await this.announceCallees(added);
    const crashesAfter = (boundaries: number) => !this.world.crashedAt && boundaries >= crashAt;
    const starting = crashesAfter(calls.boundaries + added.length) ? [] : (request.start ?? []);
    const isDelayed = (id: string) => {
      const name = calls.get(task, id)?.name ?? added.find(({ step }) => step.id === id)?.step.uses;
      return delayOf(scenario.fakes?.[name ?? ""]) > 0;
    };
    const start = starting.filter((id) => !isDelayed(id));
    const first = await this.send(attempt, { ...request, start });
    if (first.status !== "running") return first;
    try {
      // Answering now means that a crash here decides no race.
      const isAnswered = added.length > 0 && (await this.script.react());
      if (request.cancel || request.close) await this.deliverCancellations();
      // The function is not told of its delayed fakes, so that it can suspend while they run.
      const { started_at_ms: _, seed: __, ...rest } = request;
      const again = { ...rest, calls: [], start: starting.filter(isDelayed) };
      const second = isAnswered || again.start.length > 0 ? await this.send(attempt, again) : null;
      for (const claim of second?.claims ?? []) {
        void this.startCall(claim, this.handlers.get(claim.handler), 0, attempt.call.masker);
      }
      const started = second?.claims?.map(({ step }) => step) ?? [];
      const response = { ...(second ?? first), claims: first.claims ?? [], started };
      // The calls that were claimed must run, so the crash then comes with the next request.
      const mayCrash = response.status === "running" && response.claims.length === 0;
      if (!mayCrash || !crashesAfter(calls.boundaries)) return response;
      this.crashed = keyOf(attempt.claim);
      this.world.crashedAt = calls.boundaries;
      await attempt.post(["hand-back"], { reason: "the test has crashed it" });
    } catch (error) {
      if (!isFenced(error)) timeline.fail(error);
    }
    return ENDED;
  }

  private async send(attempt: RunningAttempt, request: SyncRequest): Promise<SyncResponse> {
    const { calls, timeline } = this.world;
    const { claim } = attempt;
    const response = await attempt.post<SyncResponse>(["sync"], request);
    const { boundaries } = calls;
    calls.note(claim, request, response);
    this.script.noteEntries(claim.task, response.entries ?? []);
    if (calls.boundaries > boundaries) timeline.noteProgress();
    if (request.missing) this.missing.set(keyOf(claim), request.missing);
    return response;
  }

  private adapt(task: string, sent: CallMessage): CallMessage {
    const { calls, timeline, scenario } = this.world;
    const call = calls.repeatable(task, sent, timeline.now);
    // A fake replaces a tool together with its changes.
    const isFaked = scenario.fakes?.[call.step.uses ?? ""] !== undefined;
    return isFaked && call.hint ? { ...call, hint: call.hint.replace(WRITER_MARK, "") } : call;
  }
}
