// The life of one task in a test run: its start, its deadline and lease, and how it ends.

import { copy } from "../codec.js";
import { type TaskDefinition, taskFields } from "../functions/definitions.js";
import { call } from "../functions/steps.js";
import { durationMs } from "../values/duration.js";
import { HandlerStep } from "./attempts.js";
import type { Timer } from "./clock.js";
import { unmetCondition } from "./completion.js";
import { blocked, NotSimulated, notDefined } from "./errors.js";
import { FailedEffects } from "./failed-effects.js";
import { FunctionStep } from "./function.js";
import { Lease } from "./lease.js";
import { checkFields, type StepFields, type TaskPlan, type When } from "./options.js";
import { PublishedState } from "./published.js";
import type { TaskRun } from "./scenario.js";
import type { Settlement, Step } from "./steps.js";
import { LocalWorkspace } from "./workspace.js";
import type { World } from "./world.js";

/** The server's limits. */
const CLEANUP_MS = 600_000;
const LEVELS_MAX = 8;

export class Simulation {
  readonly queue: string;
  readonly lease: Lease;
  readonly function: FunctionStep;
  readonly workspace: LocalWorkspace;
  readonly failedEffects: FailedEffects;
  /** The names that its signal waits wait for, by call. */
  readonly signalNames = new Map<string, string>();
  /** The call that has named its successor. */
  continuation: { plan: TaskPlan; input: unknown; seen: number; unread: string[] } | undefined;
  /** The files of its successful steps, by `STEP/NAME`. */
  readonly artifacts: Record<string, Uint8Array> = {};
  /** The steps with a running attempt. */
  readonly running = new Set<Step>();
  /** The steps that would undo its effects, and those of earlier generations and finished children. */
  readonly undos: StepFields[];
  /** Set once its outcome is decided. */
  status: TaskRun<never>["status"] | undefined;
  output: unknown = null;
  published: PublishedState;
  reason = "";
  /** The stored exception of the step that failed. */
  error: Settlement["error"];
  mustUndo = false;

  private readonly level: number;
  private readonly timers: Timer[] = [];
  private readonly deadlineAt: number;
  private readonly leaseEndsAt: number;
  private cleanup: FunctionStep | undefined;
  private undo: HandlerStep | undefined;

  constructor(
    readonly world: World,
    readonly id: string,
    readonly definition: TaskDefinition,
    readonly plan: TaskPlan,
    readonly input: unknown,
    /** Called once it has cleaned up. */
    private readonly onEnd: (task: Simulation) => void,
    readonly parent?: Simulation,
    previous?: Simulation,
  ) {
    checkFields(plan.function, plan);
    this.queue = plan.queue ?? parent?.queue ?? "default";
    this.lease = previous?.lease ?? new Lease(plan.lease ?? {}, parent?.lease, () => {});
    this.failedEffects =
      previous?.failedEffects ??
      parent?.failedEffects.ofChild(plan.function, input) ??
      new FailedEffects();
    this.lease.onLimit = (...limit) => this.act(...limit);
    if (previous && plan.lease) this.lease.narrow(plan.lease);
    if (plan.conversation?.budget) this.lease.narrow({ limits: plan.conversation.budget });
    this.workspace = previous?.workspace ?? new LocalWorkspace();
    this.published = new PublishedState(previous?.published.values, plan.labels);
    this.undos = previous?.undos ?? [];
    const { now } = world.clock;
    const deadlineAt = plan.deadline ? now + this.msUntil(plan.deadline) : Infinity;
    const keepsDeadline = previous && plan.deadline === previous.plan.deadline;
    this.deadlineAt = keepsDeadline ? previous.deadlineAt : deadlineAt;
    this.leaseEndsAt = Math.min(
      now + durationMs(plan.lease?.for),
      previous?.leaseEndsAt ?? Infinity,
    );
    this.level = parent ? parent.level + 1 : 0;
    const fields = { ...plan, id: "main", uses: plan.function, args: input };
    this.function = new FunctionStep(this, fields, (it) => this.functionSettled(it));
  }

  /** Whether an error ends the task, rather than blocking it. */
  get failsOnError(): boolean {
    return this.parent !== undefined || this.plan.on_failure === "fail";
  }

  get waits(): string[] {
    const { calls } = this.cleanup ?? this.function;
    return calls.size > 0 ? [...calls.keys()] : [this.plan.function];
  }

  begin(): void {
    const { function: name, deadline, debounce, start } = this.plan;
    const { tasks, clock } = this.world;
    tasks.add(this);
    this.after(this.deadlineAt - clock.now, () =>
      this.act(deadline?.then, "its deadline has passed"),
    );
    this.after(this.leaseEndsAt - clock.now, () =>
      this.act("pause", `its lease ended while it waited for ${this.waits.join(", ")}`),
    );
    const tool =
      this.lease.forbiddenTool(undefined, this.queue) ??
      this.parent?.lease.forbiddenTool(name, this.queue);
    if (tool) throw blocked(`${name} needs ${tool}, which its lease does not allow`);
    const delay = start ?? (typeof debounce === "object" ? debounce.period : debounce);
    this.after(delay ? this.msUntil(delay) : 0, () => this.function.begin());
  }

  /** Returns the next generation of a task that has ended, if it has continued as new. */
  successor(id: string): Simulation | undefined {
    const { world, definition, continuation, queue } = this;
    if (!continuation || !this.hasContinued) return undefined;
    const { entries } = this.function.journal;
    const unread = continuation.unread.flatMap((wait) => entries.filter((it) => it.step === wait));
    const signals = [...unread, ...entries.slice(continuation.seen)].flatMap((entry) => {
      const name = this.signalNames.get(entry.step);
      return name !== undefined && entry.status === "succeeded" ? [{ name, entry }] : [];
    });
    world.returnSignals(signals);
    const { lease, start, debounce, ...defined } = copy<TaskPlan>(
      taskFields(definition.options),
      "options",
    );
    const { deadline, complete_when, artifacts } = this.plan;
    const kept = { queue, deadline, complete_when, artifacts, labels: this.published.labels };
    const plan = { ...defined, ...kept, ...continuation.plan } as TaskPlan;
    return new Simulation(
      world,
      id,
      definition,
      plan,
      continuation.input,
      this.onEnd,
      undefined,
      this,
    );
  }

  private get hasContinued(): boolean {
    return this.continuation !== undefined && this.status === "completed";
  }

  startChild(id: string, plan: TaskPlan, input: unknown, onEnd: Simulation["onEnd"]): Simulation {
    const { registry } = this.definition;
    const name = plan.function;
    const body = () => call(name, input, { retry: 1, throwOnFailure: true });
    const isFaked = this.world.fake(name).handler;
    const definition = isFaked ? { name, options: {}, registry, body } : registry.tasks.get(name);
    if (!definition) throw notDefined(name);
    if (this.level >= LEVELS_MAX) {
      throw new NotSimulated(`the server's limit of ${LEVELS_MAX} levels of child tasks`);
    }
    const child = new Simulation(this.world, id, definition, plan, input, onEnd, this);
    child.begin();
    return child;
  }

  checkpoint(name: string, nextAction: string | undefined): void {
    this.world.record.checkpoints.push(name);
    this.world.record.nextAction = nextAction;
    this.lease.checkpoint();
  }

  fail(step: string, { message, error }: Settlement): void {
    if (!this.status) this.error = error;
    this.stop("failed", `step \`${step}\` failed: ${message}`);
  }

  stop(status: "failed" | "cancelled", reason: string, mustUndo = false): void {
    if (this.status) return;
    Object.assign(this, { status, reason, mustUndo });
    this.clearTimers();
    this.function.abort();
    this.changed();
  }

  /** Called when an attempt or a child task has ended. */
  changed(): void {
    if (this.status) this.world.clock.after(0, () => this.windDown());
  }

  close(): void {
    this.clearTimers();
    if (!this.hasContinued) this.workspace.close();
    this.function.discard();
    this.cleanup?.discard();
  }

  private functionSettled(settlement: Settlement): void {
    const { status, output, message = "" } = settlement;
    if (status === "succeeded" && !this.continuation) {
      const entries = [...this.function.journal.entries, { step: "main", status, output }];
      const reason = unmetCondition(this.plan, this.input, entries, this.artifacts);
      if (reason) throw blocked(reason);
    }
    if (status !== "succeeded" && this.failsOnError) this.fail("main", settlement);
    else {
      this.status = status === "succeeded" ? "completed" : "blocked";
      this.output = output ?? null;
      this.reason = message;
      this.end();
    }
  }

  /** Once nothing runs any more, undoes the effects, runs the cleanup and ends the task. */
  private windDown(): void {
    const { tasks } = this.world;
    const isBusy =
      this.running.size > 0 || [this.undo, this.cleanup].some((it) => it && !it.isOver);
    if (isBusy || !tasks.has(this) || [...tasks].some(({ parent }) => parent === this)) return;
    const undo = this.mustUndo && this.undos.pop();
    if (undo) {
      this.undo = new HandlerStep(this, undo, "undo", () => this.changed());
      this.undo.begin();
    } else if (this.function.hasCalls && !this.cleanup) {
      const fields = { ...this.function.fields, id: "main~cleanup-1", retry: {} };
      this.cleanup = new FunctionStep(this, fields, (it) => this.cleanedUp(it), this.function);
      const message = "it took more than 10 minutes";
      this.after(CLEANUP_MS, () => this.cleanedUp({ status: "failed", message }));
      this.cleanup.makeReady();
    } else this.end();
  }

  private cleanedUp({ status, message = "" }: Settlement): void {
    this.clearTimers();
    this.cleanup?.abort();
    if (status !== "succeeded") this.world.record.cleanupErrors.push(message);
    this.changed();
  }

  private end(): void {
    this.close();
    this.world.tasks.delete(this);
    this.parent?.undos.push(...this.undos);
    this.failedEffects.passToParent(this.status === "completed");
    this.parent?.changed();
    this.onEnd(this);
  }

  private act(action: string | undefined, reason: string): void {
    if (action !== "fail" && action !== "stop") throw blocked(reason);
    this.stop(action === "fail" ? "failed" : "cancelled", reason);
  }

  /** Reads a delay or a time, in its short or long form. */
  private msUntil(when: When): number {
    const text = typeof when === "string" ? when : (when.in ?? when.at ?? "0s");
    return text.includes(":") ? Date.parse(text) - this.world.clock.now : durationMs(text);
  }

  private after(ms: number, action: () => void): void {
    this.timers.push(this.world.clock.after(ms, action));
  }

  private clearTimers(): void {
    for (const timer of this.timers.splice(0)) timer.action = undefined;
  }
}
