// An in-memory journal that plays the server's part for one task.

import { copy } from "../codec.js";
import { asStep } from "../functions/context.js";
import { stepDefaults, type TaskDefinition } from "../functions/definitions.js";
import { Driver, type FunctionHost } from "../functions/driver.js";
import type { Ending, Execution } from "../functions/execution.js";
import { fingerprint } from "../functions/identity.js";
import type { CallMessage, Journal, SyncRequest, SyncResponse } from "../functions/protocol.js";
import { restore } from "../functions/sharing.js";
import { call as callHandler } from "../functions/steps.js";
import type { Handler } from "../handler.js";
import type { Schemas } from "../types.js";
import { thrown } from "../worker/outcome.js";
import { ReplayMismatch } from "./mismatch.js";
import type { Settlement, TestStep, World } from "./world.js";

const ENDED: SyncResponse = { status: "ended", run: 1, length: 0 };
const NOW = fingerprint("value:now", null);

interface OpenCall {
  step: TestStep;
  state: "waiting" | "ready" | "running";
  isInline: boolean;
  /** When a timer fires or a wait expires. */
  dueAt: number;
  child?: MemoryTask;
}

export class MemoryTask implements FunctionHost {
  readonly isDraining = false;
  readonly journal: Journal;
  signal: AbortSignal = new AbortController().signal;
  ending: Ending | undefined;

  private readonly known = new Map<string, { fingerprint: string; args: unknown }>();
  private readonly open = new Map<string, OpenCall>();
  private attempt = 0;
  private suspended: Execution | undefined;
  /** The entries up to here have been counted as boundaries. */
  private counted = 0;
  /** A problem that would block the task. The code cannot catch it. */
  private blocked: unknown;

  constructor(
    private readonly world: World,
    private readonly definition: TaskDefinition,
    private readonly id: string,
    input: unknown,
    private readonly isRoot: boolean,
  ) {
    this.journal = { function: definition.name, task: id, input, entries: [], open: [] };
  }

  get claim(): FunctionHost["claim"] {
    const { id: task, attempt } = this;
    return { task, step: "main", attempt, input: copy(this.journal.input, "input") };
  }

  /** The open calls of this task and its children. */
  get waits(): { id: string; dueAt: number }[] {
    return [...this.open].flatMap(([id, { dueAt, child }]) => child?.waits ?? { id, dueAt });
  }

  /** Runs until the task ends or only time can advance it. */
  async advance(): Promise<void> {
    while (!this.ending) {
      if (this.suspended && !(await this.settleOne())) return;
      this.attempt++;
      this.signal = new AbortController().signal;
      const driver = new Driver(this, this.definition, this.suspended);
      const exit = await driver.run();
      if (this.blocked) throw this.blocked;
      this.suspended = exit === "suspended" ? driver.execution : undefined;
      if (typeof exit === "object") this.ending = exit;
    }
    if ("error" in this.ending) return;
    for (const call of this.open.values()) if (call.state === "ready") await this.run(call);
    this.cancel([...this.open.keys()]);
  }

  handler(name: string): Handler | undefined {
    return this.world.scenario.fakes?.[name] ?? this.definition.registry.steps.get(name)?.run;
  }

  async runCall({ step }: Schemas["Claim"], handler: Handler | undefined): Promise<undefined> {
    await this.run(this.open.get(step) as OpenCall, handler).catch((error) => {
      this.blocked ??= error;
    });
  }

  async sync(sent: SyncRequest): Promise<SyncResponse> {
    const request = copy<SyncRequest>(sent, "request");
    const { entries } = this.journal;
    if (request.missing) this.blocked ??= new ReplayMismatch(request.missing, "missing");
    for (const call of request.calls ?? []) {
      const known = this.known.get(call.step.id);
      if (!known) {
        this.add(call);
        if (this.world.crashes()) return ENDED;
      } else if (known.fingerprint !== call.fingerprint) {
        this.blocked ??= new ReplayMismatch(call.step.id, "changed");
      }
    }
    if (this.blocked) return ENDED;
    this.cancel(request.close ? [...this.open.keys()] : (request.cancel ?? []));
    while (this.counted < entries.length) {
      this.counted++;
      if (this.world.crashes()) return ENDED;
    }
    const isReady = ({ isInline, state }: OpenCall) => isInline && state === "ready";
    const suspends =
      request.suspend && request.from === entries.length && ![...this.open.values()].some(isReady);
    return {
      status: suspends ? "suspended" : "running",
      run: 1,
      length: entries.length,
      entries: copy(entries.slice(request.from), "entries"),
      open: [...this.open.keys()],
      claims: (request.start ?? [])
        .filter((id) => this.open.get(id)?.state === "ready")
        .map((step) => ({ step }) as Schemas["Claim"]),
      is_root: this.isRoot,
    };
  }

  private add({ step: sent, fingerprint, kind, base, shared = {} }: CallMessage): void {
    const args = base ? restore(this.known.get(base)?.args, sent.args, shared) : sent.args;
    const defined =
      kind === "inline" ? undefined : this.definition.registry.steps.get(sent.uses ?? "");
    const step = { ...(defined && stepDefaults(defined)), ...sent, args } as TestStep;
    this.world.called.set(step.id, step.with?.plan?.function ?? step.uses);
    const { for: duration, until, expires = step.approval?.expires } = step.with ?? {};
    const dueAt = until ? Date.parse(until) : this.world.after(duration ?? expires);
    const call: OpenCall = { step, state: "waiting", isInline: kind === "inline", dueAt };
    this.known.set(step.id, { fingerprint, args });
    this.open.set(step.id, call);
    if (kind === "value") this.succeed(step.id, this.recordValue(step));
    else if (step.uses === "task") this.addChild(call);
    else if (step.uses === "signal" || step.uses === "input") this.respond(step);
    else if (step.uses !== "timer") this.decide(call);
  }

  private recordValue({ id, args, checkpoint }: TestStep): unknown {
    const { values, record, now } = this.world;
    if (checkpoint) record.checkpoints.push(checkpoint);
    if (this.known.get(id)?.fingerprint === NOW) return new Date(now).toISOString();
    const key = `${this.id}/${id}`;
    if (!values.has(key)) values.set(key, args);
    return values.get(key);
  }

  private addChild(call: OpenCall): void {
    const { world } = this;
    const { step } = call;
    const name = step.with?.plan?.function ?? "";
    const { input } = step.args as { input: unknown };
    const task = `${this.id}-${step.id}`;
    if (step.join === "none") {
      world.record.started.push({ name, input });
      this.succeed(step.id, { results: [{ task }] });
      return;
    }
    const { registry } = this.definition;
    const fake = world.scenario.fakes?.[name];
    const body = fake
      ? () => callHandler(name, input, { retry: 1, throwOnFailure: true })
      : undefined;
    const definition = body ? { name, options: {}, registry, body } : registry.tasks.get(name);
    if (definition) call.child = new MemoryTask(world, definition, task, input, false);
    else this.blocked ??= notDefined(name);
  }

  private respond({ id, uses, with: { name = "" } = {} }: TestStep): void {
    const { signals, inputs } = this.world.scenario;
    const script = uses === "input" ? inputs : signals?.[name];
    for (const response of this.world.take(`${uses}:${name}`, script)) this.succeed(id, response);
  }

  private decide(call: OpenCall): void {
    const { step } = call;
    const decision = step.approval ? this.world.approval(step) : "approve";
    if (decision === undefined) return;
    if (decision === "expire") this.settle(step.id, { status: "expired" });
    else if (decision !== "approve" && "reject" in decision) {
      const { reject: note, by = "user:test" } = decision;
      this.settle(step.id, { status: "rejected", message: note, note, by });
    } else {
      if (decision !== "approve") step.args = decision.modify;
      call.state = "ready";
    }
  }

  /** Settles one call of the suspended function. Returns false if all must wait. */
  private async settleOne(): Promise<boolean> {
    for (const [id, call] of this.open) {
      await call.child?.advance();
      if (call.state === "ready") await this.run(call);
      else if (call.child?.ending) this.join(id, call.child.id, call.child.ending);
      else if (call.dueAt > this.world.now) continue;
      else this.settle(id, { status: call.step.uses === "timer" ? "succeeded" : "expired" });
      return true;
    }
    return false;
  }

  private join(id: string, task: string, ending: Ending): void {
    if ("error" in ending) {
      const message = `task ${task}, 1 of 1, failed: ${thrown(ending.error).message}`;
      this.settle(id, { status: "failed", class: "permanent", message });
    } else this.succeed(id, { results: [{ task, status: "completed", output: ending.output }] });
  }

  private async run(call: OpenCall, body = this.handler(call.step.uses)): Promise<void> {
    const { step } = call;
    const handler = this.world.scenario.fakes?.[step.uses] ?? body;
    if (!handler) throw notDefined(step.uses);
    call.state = "running";
    this.settle(step.id, await this.world.runStep(this.id, step, asStep(handler)));
  }

  private cancel(ids: string[]): void {
    for (const id of ids) {
      if (this.open.get(id)?.state !== "running") this.settle(id, { status: "cancelled" });
    }
  }

  private succeed(id: string, output: unknown): void {
    this.settle(id, { status: "succeeded", output });
  }

  private settle(step: string, settlement: Settlement): void {
    if (!this.open.delete(step)) return;
    const { fingerprint } = this.known.get(step) ?? {};
    this.journal.entries.push(copy({ step, fingerprint, ...settlement }, step));
  }
}

function notDefined(name: string): Error {
  return new Error(`${name} is not defined in this app; add it to the scenario's \`fakes\``);
}
