// The state that the tasks of one test share: scripts, the clock and the record of what ran.

import { copy } from "../codec.js";
import type { Registry } from "../functions/definitions.js";
import type { JournalEntry } from "../functions/protocol.js";
import type { Handler } from "../handler.js";
import { Attempt } from "../worker/attempt.js";
import { MemoryBackend } from "../worker/memory-backend.js";
import { returned, thrown } from "../worker/outcome.js";
import { durationMs } from "./duration.js";
import type { Approval, Scenario, TaskRun } from "./scenario.js";
import { LocalWorkspace } from "./workspace.js";

/** The server's default for `retry.max_attempts`. */
const ATTEMPTS = 3;

/** The fields of a call's step that the test kit interprets. */
export interface TestStep {
  id: string;
  uses: string;
  args?: unknown;
  with?: {
    name?: string;
    for?: string;
    until?: string;
    expires?: string;
    plan?: { function: string };
  };
  approval?: { expires?: string };
  retry?: { max_attempts?: number };
  effect?: { class: string };
  on_failure?: string;
  checkpoint?: string;
  join?: string;
  workspace?: boolean;
}

export type Settlement = Omit<JournalEntry, "step" | "fingerprint">;

export class World {
  readonly record: Omit<TaskRun<never>, "output" | "journal"> = {
    calls: [],
    effects: [],
    started: [],
    checkpoints: [],
    logs: [],
    chunks: [],
    sources: {},
    elapsedMs: 0,
  };
  /** The names of the steps and tasks that were called, by call ID. */
  readonly called = new Map<string, string>();
  /** The number of step boundaries passed so far. */
  boundaries = 0;
  /** The number of items taken from each scripted list. */
  private readonly used = new Map<string, number>();
  /** By task. */
  private readonly workspaces = new Map<string, LocalWorkspace>();

  constructor(
    readonly scenario: Scenario,
    private readonly startedAt: number,
    /** Random values by call. Runs that are compared share them. */
    readonly values = new Map<string, unknown>(),
    private readonly crashAt = 0,
  ) {}

  get now(): number {
    return this.startedAt + this.record.elapsedMs;
  }

  /** Returns the time after a duration. */
  after(duration: string | undefined): number {
    return duration === undefined ? Infinity : this.now + durationMs(duration);
  }

  /** Passes a step boundary, and returns whether the function crashes there. */
  crashes(): boolean {
    return ++this.boundaries === this.crashAt;
  }

  /** Takes the next item of a scripted list. Returns an empty array if none is left. */
  take<T>(script: string, items: T[] = []): T[] {
    const index = this.used.get(script) ?? 0;
    this.used.set(script, index + 1);
    return items.slice(index, index + 1);
  }

  /** Rejects misspelled keys. A closure's name is not known until it is called. */
  checkNames({ steps, tasks }: Registry, options?: ErrorOptions): void {
    if (this.crashAt) return;
    const names = new Set([...steps.keys(), ...tasks.keys(), ...this.called.values()]);
    const isCallId = (key: string) => this.called.has(key) || names.has(key.replace(/-\d+$/, ""));
    for (const table of ["fakes", "approvals"] as const) {
      for (const key of Object.keys(this.scenario[table] ?? {})) {
        if (names.has(key) || (table === "approvals" && isCallId(key))) continue;
        const message = `\`${table}\` has "${key}", but no step with that name was defined or called`;
        throw new TypeError(message, options);
      }
    }
  }

  approval({ id, uses }: TestStep): Approval | undefined {
    const { approvals = {} } = this.scenario;
    const key = id in approvals ? id : uses;
    const script = approvals[key];
    return Array.isArray(script) ? this.take(`approval:${key}`, script)[0] : script;
  }

  /** Deletes the workspaces. */
  close(): void {
    for (const workspace of this.workspaces.values()) workspace.close();
  }

  private workspaceOf(task: string): LocalWorkspace {
    const workspace = this.workspaces.get(task) ?? new LocalWorkspace();
    this.workspaces.set(task, workspace);
    return workspace;
  }

  /** Runs a step and its retries. Throws where a server would wait for an operator. */
  async runStep(task: string, step: TestStep, handler: Handler): Promise<Settlement> {
    const { id, uses: name, args: input = null } = step;
    const effect = step.effect?.class ?? "none";
    const receipts: Record<string, unknown> = {};
    const workspace = step.workspace ? this.workspaceOf(task) : undefined;
    for (let attempt = 1; ; attempt++) {
      this.record.calls.push({ step: id, name, input });
      const options = { attempt, receipts, workspace: workspace?.path };
      const backend = new MemoryBackend(options, { task, step: id });
      const key = effect === "none" ? undefined : `${task}/${id}/main/1`;
      const run = async () => handler(copy(input, "input"), new Attempt(backend, key));
      const finish = () => run().then(returned, thrown);
      const outcome = await (workspace ? workspace.run(finish) : finish());
      this.record.logs.push(...backend.recorded.logs);
      for (const chunk of backend.recorded.chunks) this.record.chunks.push(chunk);
      Object.assign(this.record.sources, backend.recorded.sources);
      this.record.effects.push(...backend.recorded.effects);
      for (const sent of backend.recorded.effects) receipts[sent.name] = sent.receipt;
      const hasOwn = backend.additions.effectCalls.some(({ method }) => method === "effect");
      const isEffect = effect !== "none" && !hasOwn;
      if (outcome.status === "succeeded") {
        const output = copy(outcome.output, "output");
        if (isEffect) this.record.effects.push({ name, request: input, receipt: output });
        return { status: "succeeded", output };
      }
      const { class: kind, message, error, notSent } = outcome;
      const blocked = (reason: string) =>
        new Error(`the task is blocked: ${id} ${reason}: ${error?.stack ?? message}`);
      if (isEffect && effect !== "idempotent" && !notSent) throw blocked("has an uncertain effect");
      if (kind !== "permanent") {
        if (attempt < (step.retry?.max_attempts ?? ATTEMPTS)) continue;
        if (step.on_failure !== "continue") throw blocked("exhausted its retries");
      }
      return { status: "failed", class: kind, message, error };
    }
  }
}
