// Runs the attempts of a handler in a simulated task, with their timeouts, costs and effects.

import { performance } from "node:perf_hooks";
import { copy } from "../codec.js";
import { LimitReached, NotSent, Permanent } from "../errors.js";
import { mergeOptions, strongestEffect } from "../floor.js";
import { stepHandler } from "../functions/bodies.js";
import { stepDefaults } from "../functions/definitions.js";
import type { Handler } from "../handler.js";
import { runInTenant } from "../tenancy.js";
import { unpack } from "../values/unpack.js";
import { Attempt, type Effect } from "../worker/attempt.js";
import type { Cost, Headroom } from "../worker/costs.js";
import { MemoryBackend, type TestOptions } from "../worker/memory-backend.js";
import { type Failure, failed, type Outcome, returned, thrown } from "../worker/outcome.js";
import { blocked, NotSimulated, notDefined } from "./errors.js";
import { DECLARED, type DeclaredRequest, RECHECK_MS, type SentEffect } from "./failed-effects.js";
import type { Lease, Meter } from "./lease.js";
import type { StepFields } from "./options.js";
import type { Simulation } from "./simulation.js";
import { Attempted, type Group, type Settlement } from "./steps.js";

/** Applies the task's lease to what the handler does. */
class StepBackend extends MemoryBackend {
  excess: Meter | undefined;
  forbiddenSource: string | undefined;
  repeatedEffect: string | undefined;
  /** The highest reservation of each meter. */
  readonly reserved: Cost = {};
  private readonly lease: Lease | undefined;

  constructor(
    private readonly step: HandlerStep,
    options: TestOptions,
  ) {
    const lease = step.group === "main" ? step.task.lease : undefined;
    const limits = Object.fromEntries(lease?.limited.map((meter) => [meter, Infinity]) ?? []);
    super({ ...options, limits }, { task: step.task.id, step: step.id });
    this.lease = lease;
    this.claim.approved = Boolean(step.fields.approval);
    this.claim.restricts_tools = lease?.restrictsTools ?? false;
  }

  override async reserve(cost: Cost): Promise<void> {
    const total = this.additions.costs.total(cost);
    const excess = this.lease?.excess(total);
    if (excess) {
      this.excess = excess;
      throw new LimitReached(`the reservation exceeds the limit on ${excess.name}`);
    }
    for (const [meter, amount] of Object.entries(total)) {
      this.reserved[meter] = Math.max(amount, this.reserved[meter] ?? 0);
    }
  }

  override async headroom(total: Cost): Promise<Headroom> {
    const { reservation } = this.step;
    return (reservation && this.lease?.headroom(reservation, total)) ?? super.headroom(total);
  }

  override async source(name: string, version: string): Promise<void> {
    if (this.lease?.allowsSource(name) !== false) return super.source(name, version);
    this.forbiddenSource = name;
    throw new LimitReached(`the lease does not allow the data source ${name}`);
  }

  override async effect(effect: Effect<unknown>): Promise<unknown> {
    const { name, class: kind } = effect;
    const { uncertain, fields } = this.step;
    const rejected = (why: string) => new Permanent(`effect ${name} was rejected: ${why}`);
    if (this.lease?.requiresApproval(kind) && !fields.approval) {
      throw rejected(`${kind} effects require the step to be approved`);
    }
    if (this.lease?.allowsEffect(kind) === false) {
      throw rejected(`its lease does not allow ${kind} effects`);
    }
    const request = copy(effect.request, "request");
    if (this.step.takeOver(name, request)) {
      this.repeatedEffect = name;
      throw rejected("it was already sent by a call that failed");
    }
    const send = async (ownKey: string) => {
      const key = this.step.keyOf(name) ?? ownKey;
      const found = uncertain.get(name) === "checkable" ? await effect.check?.(key) : undefined;
      uncertain.set(name, kind);
      try {
        const receipt = found === undefined ? await effect.send(key) : found;
        uncertain.delete(name);
        this.step.recordSent(name, request, key, true);
        return receipt;
      } catch (error) {
        if (error instanceof NotSent) uncertain.delete(name);
        else this.step.recordSent(name, request, key, false);
        throw error;
      }
    };
    return super.effect({ ...effect, send });
  }
}

/** A call of a step or closure, or an undo. */
export class HandlerStep extends Attempted {
  /** The classes of the effects that may have been sent, by name. */
  readonly uncertain = new Map<string, string>();
  private readonly effect: string;
  private readonly receipts: Record<string, unknown> = {};
  private readonly requests: Record<string, unknown> = {};
  /** Its effects that have happened or may have, by name. */
  private readonly sent = new Map<string, SentEffect>();
  private readonly call = this.task.failedEffects.begin(this.fields.uses, this.request);
  private backend: StepBackend | undefined;
  private started = { at: 0, realAt: 0 };
  /** The outcome of an attempt that is being stopped. */
  private interruption: Failure | undefined;
  private onAttemptEnd: (() => void) | undefined;

  constructor(
    task: Simulation,
    sent: StepFields,
    group: Group,
    onSettled: (settlement: Settlement) => void,
    /** Only its function can start a local or inline call, so this is called when it is ready. */
    readonly wake?: () => void,
  ) {
    const defined =
      sent.kind === "inline" ? undefined : task.definition.registry.steps.get(sent.uses);
    const floor: Partial<StepFields> = defined ? stepDefaults(defined) : {};
    const fields = mergeOptions(floor, { ...sent, approval: sent.approval || undefined });
    super(task, { ...fields, args: sent.args } as StepFields, group, onSettled);
    this.effect = strongestEffect(floor, this.fields);
    if (task.lease.requiresApproval(this.effect))
      this.fields.approval = { ...this.fields.approval, if: undefined };
  }

  override begin(): void {
    const { id, effect } = this;
    const { lease } = this.task;
    const { uses, queue = this.task.queue, fingerprint = "", approval } = this.fields;
    const tool = lease.forbiddenTool(uses === this.task.plan.function ? undefined : uses, queue);
    if (this.group !== "undo" && (tool || !lease.allowsEffect(effect))) {
      const reason = `needs ${tool ?? `an effect that is ${effect}`}, which its lease does not allow`;
      if (this.group === "main") throw blocked(`${id} ${reason}`);
      this.fail(failed("permanent", `it ${reason}`));
    } else if (this.group === "main") {
      lease.repeat(fingerprint, !approval)?.exceed(`step \`${id}\` cannot start`);
    }
    if (!this.isOver && approval && this.isOpaque) {
      this.fail(
        failed("permanent", "it needs approval, which only a named step or a tool can have"),
      );
    }
    if (!this.isOver) super.begin();
  }

  /** Returns whether its function must now call `runLocally`. */
  claim(): boolean {
    const { uses, approval, queue = this.task.queue } = this.fields;
    const isRemote = approval || this.number > 0 || queue !== this.task.queue;
    if (isRemote && !this.wake) return false;
    if (this.isReady && this.awaitsCancelledCall()) return false;
    // The function can suspend while a slow fake runs, so that time is skipped.
    if (this.world.fake(uses).ms === 0) return this.isReady && this.admit("reserve");
    this.start();
    return false;
  }

  /** Resolves when the attempt has ended. */
  runLocally(handler: Handler | undefined): Promise<void> {
    return new Promise((resolve) => {
      this.onAttemptEnd = resolve;
      this.world.clock.guard(() => this.run(handler));
    });
  }

  /** Takes over an identical effect of a failed call. Returns whether that is held. */
  takeOver(name: string, request: unknown): boolean {
    if (this.sent.has(name)) return false;
    const earlier = this.task.failedEffects.take(this.call, [this.fields.uses, name, request]);
    if (earlier) this.sent.set(name, earlier);
    return earlier?.needsDecision ?? false;
  }

  /** Returns the key under which an effect may already have been sent. */
  keyOf(name: string): string | undefined {
    return this.sent.get(name)?.key;
  }

  recordSent(name: string, request: unknown, key: string, isConfirmed: boolean): void {
    this.sent.set(name, {
      identity: [this.fields.uses, name, request],
      key,
      call: this.call,
      needsDecision: isConfirmed,
    });
  }

  override abandon(): void {
    // A request for approval may never be answered, so it delays nothing.
    if (this.isReleased || this.number > 0 || this.isOver)
      this.task.failedEffects.discard(this.call);
  }

  override cancel(): void {
    this.task.failedEffects.discard(this.call);
    if (!this.isRunning || (this.fields.interruptible && this.effect === "none")) super.cancel();
  }

  override abort(): void {
    if (!this.isOver) this.reportEffects(false);
    super.abort();
    if (this.isRunning) this.interrupt(failed("cancelled", "the attempt was cancelled"));
  }

  protected dispatch(): void {
    if (this.wake) this.wake();
    else this.after(0, () => this.start());
  }

  protected override fail(failure: Failure, cause?: unknown): void {
    if ([...this.uncertain.values()].includes("checkable")) throw this.uncertainty(failure, cause);
    super.fail(failure, cause);
  }

  protected override settle(settlement: Settlement): void {
    this.reportEffects(settlement.status === "succeeded");
    super.settle(settlement);
  }

  private reportEffects(hasSucceeded: boolean): void {
    this.task.failedEffects.end(this.call, [...this.sent.values()], hasSucceeded);
  }

  /** Whether it runs from data that is not stored, as a closure does. */
  private get isOpaque(): boolean {
    return this.fields.kind === "inline" && !this.fields.covers;
  }

  /** The request of its declared effect. */
  private get request(): DeclaredRequest {
    return { args: this.fields.args, context: this.fields.covers?.context };
  }

  private get effectKey(): string {
    return this.keyOf(DECLARED) ?? `${this.task.id}/${this.id}/main/1`;
  }

  /** Postpones an effect that may repeat a cancelled call. Returns whether it has. */
  private awaitsCancelledCall(): boolean {
    const isSending = this.effect !== "none" && this.group === "main";
    if (!isSending || !this.task.failedEffects.mustWait(this.call)) return false;
    this.isReady = false;
    this.after(RECHECK_MS, () => {
      this.isReady = true;
      this.dispatch();
    });
    return true;
  }

  private start(): void {
    if (this.isReady && !this.awaitsCancelledCall() && this.admit("reserve")) this.run(undefined);
  }

  private run(local: Handler | undefined): void {
    const { id, task, world, receipts, requests } = this;
    const { uses: name, args: input = null, workspace } = this.fields;
    const { handler: fake, ms } = world.fake(name);
    const { registry } = task.definition;
    const defined = this.fields.kind === "inline" ? undefined : registry.steps.get(name);
    const faked = fake && (defined?.handlerFor(fake) ?? stepHandler({ name }, fake, registry));
    const handler = faked ?? local ?? defined?.run;
    if (!handler) throw notDefined(name);
    if (this.interruption) return;
    const controller = new AbortController();
    const lastProgress = this.backend?.recorded.progress.at(-1);
    const backend = new StepBackend(this, {
      ...{ attempt: this.number, receipts, requests, signal: controller.signal },
      ...(lastProgress !== undefined && { lastProgress }),
      workspace: workspace ? task.workspace.open() : undefined,
    });
    this.backend = backend;
    this.started = { at: world.clock.now, realAt: performance.now() };
    if (!this.fields.checkpoint) {
      world.record.calls.push({ step: id, name, input: unpack(input, "input") });
    }
    this.after(this.attemptMs, () => this.interrupt(failed("timeout", "the attempt timed out")));
    this.watchProgress(backend, -1);
    if (this.effect !== "none" && !this.sent.has(DECLARED)) {
      const { request } = this;
      this.call.request = request;
      if (task.failedEffects.isDoubtful(this.call, this.isOpaque)) {
        throw blocked(`${id} may repeat a failed call, with other data`);
      }
      if (this.takeOver(DECLARED, request)) {
        throw blocked(`${id} may repeat a failed or cancelled call`);
      }
    }
    const key = this.effect === "none" ? undefined : this.effectKey;
    const work = async (signal: AbortSignal) => {
      signal.addEventListener("abort", () => controller.abort(signal.reason));
      try {
        const output = await runInTenant(world.origin, () =>
          handler(copy(input, "input"), new Attempt(backend, key)),
        );
        const lost = backend.additions.effectCalls.find((call) => call.isLost);
        return { outcome: lost ? thrown(lost.notAwaited()) : returned(output) };
      } catch (cause) {
        return { outcome: thrown(cause), cause };
      }
    };
    const begin = () => {
      this.activity = world.clock.run(work, (end) => this.ended(end?.outcome, end?.cause));
    };
    if (ms > 0) this.after(ms, begin);
    else begin();
  }

  private watchProgress(backend: StepBackend, before: number): void {
    const { length } = backend.recorded.progress;
    if (length === before) this.interrupt(failed("timeout", "the handler reported no progress"));
    else this.after(this.timeoutMs("heartbeat"), () => this.watchProgress(backend, length));
  }

  private interrupt(failure: Failure): void {
    this.clearTimers();
    if (this.interruption) return;
    this.interruption = failure;
    if (!this.activity) this.world.clock.after(0, () => this.ended(failure, undefined));
    else if (failure.class !== "timeout") this.activity.cancel();
    else this.activity.cancel(new DOMException(failure.message, "TimeoutError"));
  }

  private ended(own: Outcome | undefined, cause: unknown): void {
    const { backend } = this;
    const outcome = (this.interruption ?? own) as Outcome;
    const hasOwnEffects = backend?.additions.effectCalls.some((it) => it.method === "effect");
    const isEffect = backend !== undefined && this.effect !== "none" && !hasOwnEffects;
    this.interruption = undefined;
    this.release(backend ? this.record(backend, outcome) : {}, outcome);
    this.onAttemptEnd?.();
    const isUnknown = outcome.status === "failed" && !outcome.notSent;
    if (backend?.repeatedEffect) {
      throw blocked(
        `${this.id} would repeat the effect ${backend.repeatedEffect} of a failed call`,
      );
    }
    if (isEffect && (isUnknown || outcome.status !== "failed")) {
      this.recordSent(DECLARED, this.request, this.effectKey, !isUnknown);
    }
    const isUncertain = isEffect && isUnknown && this.effect !== "idempotent";
    if (isUncertain || [...this.uncertain.values()].includes("irreversible")) {
      if (!this.isOver) throw this.uncertainty(outcome, cause);
      throw new NotSimulated(`stopping a task while ${this.id} sends its effect`);
    }
    if (backend && !this.isOver) this.applyLease(backend, outcome);
    if (this.isOver) this.reportEffects(false);
    if (!backend || this.isOver) return;
    if (outcome.status === "failed") this.retry(outcome, cause);
    else this.complete(backend, copy(outcome.output, "output"), isEffect);
  }

  private uncertainty(outcome: Outcome, cause: unknown): Error {
    const detail =
      outcome.status === "failed" ? `: ${outcome.error?.stack ?? outcome.message}` : "";
    return blocked(`${this.id} has an uncertain effect${detail}`, cause);
  }

  /** A meter that an attempt does not report is charged at its reservation or estimate. */
  private costOf({ additions, reserved }: StepBackend, outcome: Outcome): Cost {
    const isUnsent = outcome.status === "failed" && this.wasRefused(outcome);
    const assumed = isUnsent ? {} : { ...this.fields.cost?.estimate, ...reserved };
    const amounts = Object.entries({ ...assumed, ...additions.costs.reported() });
    return Object.fromEntries(amounts.filter(([, amount]) => amount > 0));
  }

  /** Whether the server can tell that a failure came before the paid work. */
  private wasRefused({ class: kind, error, notSent }: Failure): boolean {
    if (kind === "rate_limited" || ["NotSent", "LimitReached"].includes(error?.type ?? ""))
      return true;
    return notSent !== undefined && ["checkable", "irreversible"].includes(this.effect);
  }

  /** Adds an attempt to the run, and returns what its lease is charged. */
  private record(backend: StepBackend, outcome: Outcome): Cost {
    const { recorded } = backend;
    const { status } = outcome;
    const { record, clock } = this.world;
    const cost = this.costOf(backend, outcome);
    for (const line of recorded.logs) record.logs.push(line);
    for (const chunk of recorded.chunks) record.chunks.push(chunk);
    Object.assign(record.sources, recorded.sources);
    for (const sent of recorded.effects) {
      record.effects.push(sent);
      this.receipts[sent.name] = sent.receipt;
      this.requests[sent.name] = sent.request;
    }
    for (const [meter, amount] of Object.entries(cost)) {
      record.cost[meter] = Math.round(((record.cost[meter] ?? 0) + amount) * 1e6) / 1e6;
    }
    if (this.fields.workspace) this.task.workspace.finish(status === "succeeded");
    const { at, realAt } = this.started;
    const seconds = Math.max(clock.now - at, performance.now() - realAt) / 1000;
    if (this.group === "main" && this.task.lease.excess({ seconds })) {
      throw new NotSimulated(`stopping ${this.id} at its lease's limit on \`seconds\``);
    }
    return { ...cost, seconds, attempts: 1, [status === "failed" ? "failures" : "idle_steps"]: 1 };
  }

  private applyLease({ forbiddenSource, excess }: StepBackend, { status }: Outcome): void {
    if (forbiddenSource) {
      throw blocked(`${this.id} reads the source ${forbiddenSource}, which its lease forbids`);
    }
    // A step that succeeds without the budget withdraws its request for more.
    if (status === "succeeded" && excess?.action === "pause") return;
    excess?.exceed(`step \`${this.id}\` cannot reserve its cost`);
  }

  private complete({ additions, recorded }: StepBackend, output: unknown, isEffect: boolean): void {
    const { id, task } = this;
    const { record } = this.world;
    const { uses: name, args: request = null, undo } = this.fields;
    if (additions.steps.length > 0 || additions.result) {
      throw new NotSimulated(`addStep() and setResult() in ${id}`);
    }
    if (this.uncertain.size > 0) {
      throw new NotSimulated(`${id} returning although an effect is uncertain`);
    }
    const checkpoint = additions.checkpoint ?? this.fields.checkpoint;
    if (checkpoint) task.checkpoint(copy(checkpoint, "checkpoint"), this.fields.next_action);
    for (const [file, content] of Object.entries(recorded.artifacts)) {
      task.artifacts[`${id}/${file}`] = record.artifacts[`${id}/${file}`] = content;
    }
    if (isEffect)
      record.effects.push({
        name,
        request: unpack(request, "input"),
        receipt: unpack(output, "output"),
      });
    if (undo) task.undos.push({ ...undo, id: `${id}~undo`, args: { result: output } });
    this.succeed(output);
  }
}
