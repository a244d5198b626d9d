// Answers a run's waits from its scenario, and reports the parts of it that were not used.

import { ApiError } from "../errors.js";
import type { Registry } from "../functions/definitions.js";
import type { JournalEntry } from "../functions/protocol.js";
import type { Schemas } from "../types.js";
import { packResult } from "../values/pack.js";
import { keyOf, type StepId } from "./calls.js";
import { TaskStuck } from "./errors.js";
import type { Hold, State } from "./namespace.js";
import { After, type Approval, delayOf, undelayed } from "./scenario.js";
import type { World } from "./world.js";

const TABLES = ["approvals", "signals", "inputs", "callbacks"] as const;

type Table = (typeof TABLES)[number];
type Wait = Hold & StepId;

interface Answer {
  at: number;
  fields: { answer: string; input?: unknown; note?: string; by?: string | undefined };
}

export class Script {
  /** The number of items taken from each list. */
  private readonly used = new Map<string, number>();
  /** By `keyOf`, the answers that were taken for open requests. */
  private readonly taken = new Map<string, Answer | undefined>();
  /** The `keyOf` each call that has created a callback. */
  private readonly callbacks = new Set<string>();
  /** The IDs and names of the steps that have started, and whether one did without approval. */
  private readonly started = new Map<string, boolean>();
  private readonly handlers = new Set<string>();
  /** By `keyOf`, when the signals of waits were sent. */
  private readonly signalTimes = new Map<string, number>();
  private answers = 0;
  private answering: Promise<unknown> = Promise.resolve();

  constructor(private readonly world: World) {
    for (const signal of Object.values(this.table("signals")).flat()) {
      if (signal instanceof After) world.timeline.at(world.startedAt + signal.ms);
    }
  }

  noteStarted({ step, handler, approved }: Schemas["Claim"]): void {
    this.handlers.add(handler);
    for (const key of [step, handler]) this.started.set(key, this.started.get(key) || !approved);
  }

  /** Schedules the posts to new callbacks, and gives signals the times at which they were sent. */
  noteEntries(task: string, entries: JournalEntry[]): void {
    for (const entry of entries) {
      const key = keyOf({ task, step: entry.step });
      // A scripted signal reaches the engine only once its wait supplies the key and the sender.
      const sentAt = this.signalTimes.get(key);
      if (sentAt !== undefined) entry.signal_at_ms = sentAt;
      if (this.world.calls.known.get(key)?.kind !== "callback" || this.callbacks.has(key)) continue;
      this.callbacks.add(key);
      for (const item of this.take("callbacks", "callbacks")) {
        this.world.timeline.at(this.dueAt(item), () => this.post(entry.output, undelayed(item)));
      }
    }
  }

  /** Gives the answers that are due while a function runs. Returns false if there are none. */
  async react(): Promise<boolean> {
    const { scenario, timeline } = this.world;
    const { answers } = this;
    const hasPosted = scenario.callbacks !== undefined && (await timeline.fire());
    if (scenario.approvals || scenario.signals || scenario.inputs) await this.answer();
    return hasPosted || this.answers > answers;
  }

  /** Gives the answers that are due. Returns the state of the run's tasks after that. */
  answer(): Promise<State> {
    const state = this.answering.then(async () => {
      for (; ; this.answers++) {
        const state = await this.state();
        if (!(await this.answerFirst(state.holds))) return state;
      }
    });
    this.answering = state.catch(() => {});
    return state;
  }

  /** Rejects misspelled keys. A closure's name is not known until it is called. */
  checkNames({ steps, tasks }: Registry, options?: ErrorOptions): void {
    const { scenario, calls } = this.world;
    // The run may have been cancelled before it reached a closure with that name.
    if (scenario.cancel !== undefined) return;
    const called = [...calls.known.values()];
    const names = new Set([...steps.keys(), ...tasks.keys(), ...called.map(({ name }) => name)]);
    const ids = new Set([...called.map(({ step }) => step), ...this.started.keys()]);
    for (const table of ["fakes", "approvals"] as const) {
      for (const key of Object.keys(scenario[table] ?? {})) {
        const isId = table === "approvals" && (ids.has(key) || names.has(key.replace(/-\d+$/, "")));
        if (isId || names.has(key) || this.count(table, key)) continue;
        if (this.handlers.has(key)) continue;
        if (ids.has(key)) {
          throw new TypeError(`\`fakes\` has the call "${key}"; use the name of its step`, options);
        }
        const message = `\`${table}\` has "${key}", but no step with that name was defined or called`;
        throw new TypeError(message, options);
      }
    }
  }

  /** Only warns if the outcome is right regardless, because tests often share a scenario. */
  checkUnused(others: string[]): void {
    const unused = [...others];
    for (const table of TABLES) {
      for (const key of Object.keys(this.table(table))) {
        const items = this.unused(table, key);
        if (items.length === 0) continue;
        const isUnasked = table === "approvals" && this.started.get(key) && !this.count(table, key);
        if (isUnasked && undelayed(items[0]) !== "approve") {
          throw new Error(
            `\`approvals\` has a decision against "${key}", but it ran without asking; ` +
              "set `approval: true` on it, or `approve` in the task's lease",
          );
        }
        unused.push(`${items.length} of \`${table}\`${table === key ? "" : ` for "${key}"`}`);
      }
    }
    if (unused.length > 0)
      console.warn(`standfast/testing: the task never used ${unused.join(", ")}`);
  }

  /** Lists the holds in the order of their calls. */
  private async state(): Promise<State> {
    const { namespace, job, calls } = this.world;
    const { next_ms, ready, holds } = await namespace.get<State>("/test/state");
    const orderOf = ({ task, step }: Hold) => calls.get(task, step ?? "")?.order ?? -1;
    holds.sort((one, other) => orderOf(one) - orderOf(other));
    return { next_ms, ready: await job.own(ready), holds: await job.own(holds) };
  }

  /** Gives the answer that has been due for longest. Returns false if none is due. */
  private async answerFirst(holds: Hold[]): Promise<boolean> {
    const { namespace, timeline } = this.world;
    let first: (Answer & { wait: Wait }) | undefined;
    for (const wait of holds.filter((hold): hold is Wait => hold.step !== null)) {
      const answer = wait.signal ? this.nextSignal(wait.signal) : await this.answerTo(wait);
      if (answer && answer.at < (first?.at ?? timeline.now + 1)) first = { ...answer, wait };
    }
    if (!first) return false;
    const { task, step, signal } = first.wait;
    if (signal) this.take("signals", signal);
    this.taken.delete(keyOf(first.wait));
    if (signal) this.signalTimes.set(keyOf(first.wait), first.at);
    await namespace.post("/test/answers", { task, step, ...first.fields }).catch((cause) => {
      if (!(cause instanceof ApiError)) throw cause;
      throw new Error(`the scenario's answer to ${step} was refused: ${cause.message}`, { cause });
    });
    return true;
  }

  /** A signal without a delay is sent once the code waits for it. */
  private nextSignal(name: string): Answer | undefined {
    const { startedAt, timeline } = this.world;
    const items = this.unused("signals", name);
    const [signal] = items;
    const at = signal instanceof After ? Math.ceil(startedAt + signal.ms) : timeline.now;
    const fields = { answer: "signal", input: packResult(undelayed(signal), `${name}.payload`) };
    return items.length > 0 ? { at, fields } : undefined;
  }

  private async answerTo(wait: Wait): Promise<Answer | undefined> {
    const key = keyOf(wait);
    if (!["approval", "input"].includes(wait.reason)) return undefined;
    if (this.taken.has(key)) return this.taken.get(key);
    const answer = wait.reason === "input" ? this.nextInput() : await this.nextDecision(wait);
    if (answer && answer.at > this.world.timeline.now) this.world.timeline.at(answer.at);
    this.taken.set(key, answer);
    return answer;
  }

  private nextInput(): Answer | undefined {
    const [answer] = this.take("inputs", "inputs").map((item) => ({
      at: this.dueAt(item),
      fields: { answer: "respond", input: undelayed(item) },
    }));
    return answer;
  }

  private async nextDecision({ task, step }: Wait): Promise<Answer | undefined> {
    const { uses, hold } = await this.world.namespace.client.step(task, step);
    const [item] = this.take("approvals", step, uses);
    const decision = undelayed(item) as Approval | undefined;
    if (decision === "expire" && !hold?.deadline) {
      throw new TaskStuck(
        `the approval of ${step} never expires; set a limit, as in approval: { expires: "1d" }`,
      );
    }
    if (!decision || decision === "expire") return undefined;
    return { at: this.dueAt(item), fields: fieldsOf(decision) };
  }

  private async post(callback: unknown, body: unknown = null): Promise<void> {
    await this.world.namespace.post((callback as { path: string }).path, body).catch((error) => {
      // Its wait has ended.
      if (!(error instanceof ApiError && error.status === 410)) throw error;
    });
  }

  private dueAt(item: unknown): number {
    return this.world.timeline.now + Math.ceil(delayOf(item));
  }

  /** Takes the next item under the first key that a table has. Returns `[]` if none is left. */
  private take(table: Table, ...keys: string[]): unknown[] {
    const key = keys.find((it) => Object.hasOwn(this.table(table), it));
    if (key === undefined) return [];
    const script = this.table(table)[key];
    const items = Array.isArray(script) ? this.unused(table, key).slice(0, 1) : [script];
    this.used.set(`${table}:${key}`, this.count(table, key) + 1);
    return items;
  }

  private table(name: Table): Record<string, unknown> {
    const script = this.world.scenario[name] ?? {};
    return Array.isArray(script) ? { [name]: script } : script;
  }

  private count(table: string, key: string): number {
    return this.used.get(`${table}:${key}`) ?? 0;
  }

  private unused(table: Table, key: string): unknown[] {
    const scripts = this.table(table);
    return Object.hasOwn(scripts, key) ? [scripts[key]].flat().slice(this.count(table, key)) : [];
  }
}

function fieldsOf(decision: Exclude<Approval, "expire">): Answer["fields"] {
  if (decision === "approve") return { answer: decision };
  if ("reject" in decision) return { answer: "reject", note: decision.reject, by: decision.by };
  return { answer: "modify", input: decision.modify };
}
