// The server's side of the function protocol in a simulated task.

import { copy } from "../codec.js";
import { Permanent } from "../errors.js";
import { Driver, type Exit, type FunctionHost } from "../functions/driver.js";
import type { Execution } from "../functions/execution.js";
import {
  type CallMessage,
  type Cleanup,
  type Description,
  type Journal,
  RUNTIME,
  type SyncRequest,
  type SyncResponse,
} from "../functions/protocol.js";
import { WRITER_MARK } from "../functions/recorded.js";
import { restore } from "../functions/sharing.js";
import type { Schemas } from "../types.js";
import { durationMs } from "../values/duration.js";
import { type Failure, failed, returned, thrown } from "../worker/outcome.js";
import { HandlerStep } from "./attempts.js";
import { ReplayMismatch } from "./errors.js";
import type { StepFields } from "./options.js";
import type { Simulation } from "./simulation.js";
import { Attempted, type Settlement, type Step } from "./steps.js";
import { applyPatch } from "./turns.js";
import { ChildCall, VALUES, WAITS } from "./waits.js";

/** The server's limit for a task. */
const STEPS_MAX = 10_000;
/** The default `concurrency` of a worker. */
const SPARE_SLOTS = 8;

/** A task's function, or with `unwinds`, the step that runs that function's cleanup. */
export class FunctionStep extends Attempted {
  /** The open calls. */
  readonly calls = new Map<string, Step>();
  private readonly made = new Map<string, Step>();
  /** What the code threw, if it has failed. */
  exception: { error: unknown } | undefined;

  private readonly entries: Journal["entries"];
  private readonly cleanup: Cleanup | undefined;
  private readonly known = new Map<string, { fingerprint: string; args: unknown }>();
  /** The fingerprints and hints of the open calls. */
  private readonly described: Record<string, Description>;
  /** The length of the journal at the last suspension. */
  private delivered: number;
  private cached: Execution | undefined;
  /** `woken` if a call has settled since the request that suspended the attempt. */
  private status: SyncResponse["status"] | "woken" = "running";
  private returned: { output: unknown } | undefined;
  /** The number of boundaries since the last request. */
  private boundaries = 0;
  /** Lets the attempt end although its calls are still running. */
  private detach = () => {};

  constructor(
    task: Simulation,
    fields: StepFields,
    onSettled: (settlement: Settlement) => void,
    unwinds?: FunctionStep,
  ) {
    super(task, fields, unwinds ? "cleanup" : "main", onSettled);
    this.entries = [...(unwinds?.entries ?? [])];
    this.described = { ...unwinds?.described };
    this.delivered = this.entries.length;
    if (!unwinds) return;
    this.number = 1; // Only a first attempt has no journal to read.
    const reason = task.status === "failed" ? "failed" : "cancelled";
    this.cleanup = { function: unwinds.id, at: this.entries.length, reason };
  }

  get hasCalls(): boolean {
    return this.entries.length + this.calls.size > 0;
  }

  get journal(): Journal {
    const { entries, described, delivered } = this;
    const { uses, args: input } = this.fields;
    const page = { runtime: RUNTIME, entries, open: [...this.calls.keys()], described, delivered };
    return { function: uses, task: this.task.id, input, ...this.world.origin, ...page };
  }

  /** Discards the code, and stops all calls except for running cleanup steps. */
  override abort(): void {
    super.abort();
    this.activity?.cancel();
    this.discard();
    const cleanupSteps = this.group === "main" ? this.task.definition.registry.cleanup : [];
    for (const call of this.calls.values()) {
      const mayFinish = call.isRunning && cleanupSteps.includes(call.fields.uses);
      if (call instanceof HandlerStep && mayFinish) call.isAbandoned = true;
      else call.abort();
    }
  }

  discard(): void {
    this.cached?.discard();
    this.cached = undefined;
  }

  protected dispatch(): void {
    this.after(0, () => this.start());
  }

  protected override refuse({ message = "no answer was received" }: Settlement): void {
    this.fail(failed("permanent", message));
  }

  protected override fail({ class: kind, message, error }: Failure): void {
    this.settle({ status: "failed", class: kind, message, error });
  }

  private start(): void {
    if (!this.admit(this.hasCalls ? "ignore" : "check")) return;
    const { task, world } = this;
    const detached = new Promise<void>((resolve) => {
      this.detach = resolve;
    });
    const input = copy(this.fields.args, "input");
    const limited = task.lease?.limited ?? [];
    let spares = 0;
    const host: Omit<FunctionHost, "signal" | "spareSlots"> = {
      claim: {
        task: task.id,
        step: this.id,
        attempt: this.number,
        input,
        limited,
        ...world.origin,
      },
      isDraining: false,
      clock: () => world.clock.now,
      log: (line) => void world.record.logs.push(line),
      wake: () => this.wake(),
      handler: (name) => world.fake(name).handler ?? task.definition.registry.steps.get(name)?.run,
      sync: async (request) => this.sync(copy(request, "request")),
      runCall: async ({ step }, handler, isSpare) => {
        spares += Number(isSpare);
        await Promise.race([(this.calls.get(step) as HandlerStep).runLocally(handler), detached]);
        spares -= Number(isSpare);
        return undefined;
      },
    };
    const { cached } = this;
    this.cached = this.exception = undefined;
    this.status = "running";
    const work = async (signal: AbortSignal) => {
      const driver = new Driver(
        {
          ...host,
          signal,
          get spareSlots() {
            return SPARE_SLOTS - spares;
          },
        },
        task.definition,
        cached,
      );
      const exit = await driver.run();
      if (exit === "suspended") this.cached = driver.execution;
      return signal.aborted ? undefined : exit;
    };
    this.activity = world.clock.run(work, (exit) => this.ended(exit));
    this.armTimeout();
  }

  /** The timeout limits only the function's own code. */
  private armTimeout(): void {
    this.clearTimers();
    this.after(this.attemptMs, () => {
      if ([...this.calls.values()].some((call) => call.isRunning)) this.armTimeout();
      else this.activity?.cancel(new DOMException("the attempt timed out", "TimeoutError"));
    });
  }

  private ended(exit: Exit | undefined): void {
    const ending = typeof exit === "object" ? exit : undefined;
    const own = ending && ("error" in ending ? thrown(ending.error) : returned(ending.output));
    const outcome = exit ? own : failed("timeout", "the attempt timed out");
    if (ending && "error" in ending) this.exception = ending;
    this.release({ failures: +(outcome?.status === "failed"), attempts: +!this.hasCalls }, outcome);
    if (this.isOver) this.discard();
    else if (outcome?.status === "failed") this.retry(outcome, undefined);
    else if (outcome) {
      this.returned = { output: copy(outcome.output, "output") };
      this.close();
      this.wake();
    } else if (this.status !== "suspended") this.makeReady();
  }

  /** Reacts to a call that has settled, or to one that only it can start and that is ready. */
  private wake(): void {
    if (this.isOver) return;
    if (this.returned && this.calls.size === 0) this.succeed(this.returned.output);
    else if (this.status === "suspended") {
      this.status = "woken";
      if (!this.isRunning) this.makeReady();
    }
  }

  private sync(request: SyncRequest): SyncResponse {
    const { entries, calls, world } = this;
    this.validate(request.calls ?? []);
    let claimed: string[] = [];
    const isIntact = world.clock.guard(() => {
      if (!this.isOver) this.apply(request);
      while (this.boundaries > 0 && this.status === "running") {
        this.boundaries--;
        if (world.crashes()) this.status = "ended";
      }
      if (this.status === "running") claimed = (request.start ?? []).filter((id) => this.claim(id));
    });
    let status: SyncResponse["status"] = "running";
    if (!isIntact || this.isOver || this.status === "ended") {
      status = "ended";
      this.detach();
    } else if (request.suspend && this.maySuspend(request)) {
      status = "suspended";
      this.delivered = request.from;
    }
    this.status = status;
    return {
      status,
      run: 1,
      runtime: RUNTIME,
      length: entries.length,
      entries: copy<Journal["entries"]>(entries.slice(request.from), "entries"),
      open: [...calls.keys()],
      ...(request.describe && { described: { ...this.described } }),
      delivered: this.delivered,
      claims: claimed.map((step) => ({ step }) as Schemas["Claim"]),
      is_root: !this.task.parent,
      cleanup: this.cleanup ?? null,
    };
  }

  /** Throws what the server would reject, which fails the function. */
  private validate(calls: CallMessage[]): void {
    if (calls.length > 0 && this.entries.length + this.calls.size + calls.length >= STEPS_MAX) {
      throw new Permanent(
        `a task can have ${STEPS_MAX} steps; use continue-as-new or child tasks for more`,
      );
    }
    const added = calls.filter((it) => it.kind === "publish" && !this.known.has(it.step.id));
    added.reduce((published, { step }) => published.with(step.args), this.task.published);
    for (const { step } of calls) {
      const { for: duration, expires } = (step as StepFields).with ?? {};
      durationMs(duration ?? expires);
    }
  }

  private apply({ missing, calls = [], cancel = [], abandon = [], close }: SyncRequest): void {
    const isChanged = ({ step, fingerprint }: CallMessage) =>
      (this.known.get(step.id)?.fingerprint ?? fingerprint) !== fingerprint;
    const changed = calls.find(isChanged);
    if (missing || changed) {
      const id = missing ?? changed?.step.id ?? "";
      const mismatch = new ReplayMismatch(id, missing ? "missing" : "changed");
      if (!this.cleanup) throw mismatch;
      this.fail(failed("permanent", mismatch.message));
      return;
    }
    for (const { step, overtakes = [] } of calls) {
      for (const child of overtakes.map((id) => this.made.get(id))) {
        if (child instanceof ChildCall) child.overtake(step.uses ?? "", step.args);
      }
    }
    for (const call of calls) if (!this.known.has(call.step.id) && !this.isOver) this.add(call);
    for (const id of cancel) this.calls.get(id)?.cancel();
    for (const id of [...cancel, ...abandon]) this.made.get(id)?.abandon();
    if (close) this.close();
  }

  private add({ step, base, shared = {}, copies, ...call }: CallMessage): void {
    const { task, group } = this;
    const { fingerprint, kind } = call;
    let { args } = step;
    if (copies) args = applyPatch(this.world.turn?.opening.state, { value: args, copies });
    else if (base) args = restore(this.known.get(base)?.args, args, shared);
    const fields = { ...call, ...step, args } as StepFields;
    const settled = (settlement: Settlement) => this.callSettled(step.id, settlement);
    const Wait = VALUES.get(kind) ?? WAITS.get(fields.uses);
    const wake = kind === "inline" || kind === "local" ? () => this.wake() : undefined;
    const added = Wait
      ? new Wait(task, fields, group, settled)
      : new HandlerStep(task, fields, group, settled, wake);
    this.known.set(step.id, { fingerprint, args });
    // A fake replaces a tool together with its changes.
    const isFaked = this.world.fake(fields.uses).handler !== undefined;
    const hint = isFaked ? call.hint?.replace(WRITER_MARK, "") : call.hint;
    this.described[step.id] = { fingerprint, hint };
    this.calls.set(step.id, added);
    this.made.set(step.id, added);
    this.boundaries++;
    added.begin();
  }

  private claim(id: string): boolean {
    const call = this.calls.get(id);
    return call instanceof HandlerStep && !this.isOver && call.claim();
  }

  private maySuspend({ from }: SyncRequest): boolean {
    const isStartable = (call: Step) => call instanceof HandlerStep && call.wake && call.isReady;
    const calls = [...this.calls.values()];
    return from === this.entries.length && calls.length > 0 && !calls.some(isStartable);
  }

  /** Cancels the calls that wait. Queued ones still run, but are not retried. */
  private close(): void {
    for (const call of [...this.calls.values()]) {
      if (call instanceof HandlerStep) call.isAbandoned = true;
      if (!(call instanceof HandlerStep && call.isReleased && !call.wake)) call.cancel();
    }
  }

  private callSettled(step: string, settlement: Settlement): void {
    this.calls.delete(step);
    this.entries.push(copy({ step, ...this.described[step], ...settlement }, step));
    delete this.described[step];
    this.boundaries++;
    this.charged = 0;
    this.firstReadyAt = undefined;
    if (this.activity && !this.isOver) {
      this.activity.touch();
      this.armTimeout();
    }
    this.wake();
  }
}
