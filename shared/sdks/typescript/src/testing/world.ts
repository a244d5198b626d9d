// The state that the tasks of one test share: scripts, the clock and the record of what ran.

import type { Registry } from "../functions/definitions.js";
import type { JournalEntry } from "../functions/protocol.js";
import type { Handler } from "../handler.js";
import { activeDelegation, delegationOf, nest, type TaskOrigin } from "../tenancy.js";
import { Clock } from "./clock.js";
import { Flow } from "./flow.js";
import { After, type Approval, type Scenario, type TaskRun, undelayed } from "./scenario.js";
import type { Simulation } from "./simulation.js";
import type { Step } from "./steps.js";
import type { SimulatedTurn } from "./turns.js";

type Table = "approvals" | "signals" | "inputs" | "callbacks";

export class World {
  readonly record: Omit<
    TaskRun<never>,
    "status" | "output" | "journal" | "elapsedMs" | "published" | "labels"
  > = {
    calls: [],
    effects: [],
    started: [],
    checkpoints: [],
    artifacts: {},
    logs: [],
    chunks: [],
    sources: {},
    cost: {},
    cleanupErrors: [],
  };
  readonly clock: Clock;
  readonly flow: Flow;
  readonly origin: TaskOrigin;
  /** The scripted posts to callback URLs, by signal key. */
  readonly posts = new Map<string, { at: number; body: unknown }>();
  /** Set if the task is a turn of a conversation. */
  turn: SimulatedTurn | undefined;
  /** The tasks that have not ended. */
  readonly tasks = new Set<Simulation>();
  /** The names of the steps and tasks that were called, by call ID. */
  readonly called = new Map<string, string>();
  /** The IDs and names of those that needed no approval. */
  readonly unasked = new Set<string>();
  /** Describes a cancellation that had no effect. */
  readonly missed: string[] = [];
  /** The number of step boundaries passed so far. */
  boundaries = 0;
  /** The number of items taken from each script. */
  private readonly used = new Map<string, number>();
  private readonly waits = new Map<string, Step[]>();
  /** The signals that an earlier generation has left unread, oldest first. */
  private readonly returned: { name: string; entry: JournalEntry }[] = [];

  constructor(
    readonly scenario: Scenario,
    readonly startedAt: number,
    /** Random values by call. Runs that are compared share them. */
    readonly values = new Map<string, unknown>(),
    readonly crashAt = 0,
  ) {
    const { groups: _, ...origin } = nest(activeDelegation({}), delegationOf(scenario));
    this.origin = origin;
    this.clock = new Clock(startedAt);
    this.flow = new Flow(this.clock);
    for (const name of Object.keys(this.table("signals"))) {
      for (const signal of this.unused("signals", name)) {
        if (signal instanceof After) this.clock.after(signal.ms, () => this.deliver(name));
      }
    }
  }

  /** Passes a step boundary, and returns whether the function crashes there. */
  crashes(): boolean {
    return ++this.boundaries === this.crashAt;
  }

  /** Returns the replacement of a handler, and the time that it takes. */
  fake(name: string): { handler: Handler | undefined; ms: number } {
    const fake = this.scenario.fakes?.[name];
    return { handler: undelayed(fake), ms: fake instanceof After ? fake.ms : 0 };
  }

  /** Takes the next item of a script. Returns an empty array if none is left. */
  take(table: Table, ...keys: string[]): unknown[] {
    const key = keys.find((it) => it in this.table(table)) ?? "";
    const script = this.table(table)[key];
    const items = Array.isArray(script) ? this.unused(table, key).slice(0, 1) : [script];
    this.used.set(`${table}:${key}`, this.count(table, key) + 1);
    return script === undefined ? [] : items;
  }

  awaitSignal(name: string, wait: Step): void {
    this.waits.set(name, [...(this.waits.get(name) ?? []).filter((it) => !it.isOver), wait]);
    this.deliver(name);
  }

  /** Offers signals again, before any that no wait has taken. */
  returnSignals(signals: World["returned"]): void {
    this.returned.unshift(...signals);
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
        // The run may have been cancelled before it reached a closure with that name.
        if (this.scenario.cancel === undefined) throw new TypeError(message, options);
      }
    }
  }

  /** Only warns if the outcome is right regardless, because tests often share a scenario. */
  checkUnused(): void {
    const unused = [...this.missed, ...this.returned.map(({ name }) => `a signal "${name}"`)];
    for (const table of ["approvals", "signals", "inputs", "callbacks"] as const) {
      for (const key of Object.keys(this.table(table))) {
        const items = this.unused(table, key);
        if (items.length === 0) continue;
        const isUnasked = table === "approvals" && this.unasked.has(key) && !this.count(table, key);
        if (isUnasked && undelayed(items[0] as Approval) !== "approve") {
          throw new Error(
            `\`approvals\` has a decision against "${key}", but it ran without asking; ` +
              "set `approval: true` on it, or `approve` in the task's lease",
          );
        }
        unused.push(`${items.length} of \`${table}\`${table === key ? "" : ` for "${key}"`}`);
      }
    }
    if (unused.length > 0) this.warn(`the task never used ${unused.join(", ")}`);
  }

  warn(message: string): void {
    if (!this.crashAt) console.warn(`standfast/testing: ${message}`);
  }

  private table(name: Table): Record<string, unknown> {
    const isList = name === "inputs" || name === "callbacks";
    return isList ? { [name]: this.scenario[name] ?? [] } : (this.scenario[name] ?? {});
  }

  private count(table: Table, key: string): number {
    return this.used.get(`${table}:${key}`) ?? 0;
  }

  private unused(table: Table, key: string): unknown[] {
    return [this.table(table)[key] ?? []].flat().slice(this.count(table, key));
  }

  private isSent(signal: unknown): boolean {
    return signal instanceof After && this.startedAt + signal.ms <= this.clock.now;
  }

  /** Passes signals to the oldest waits. One without a time is sent once the code waits. */
  private deliver(name: string): void {
    for (const wait of this.waits.get(name) ?? []) {
      if (wait.isOver) continue;
      const index = this.returned.findIndex((it) => it.name === name);
      const entry = index < 0 ? undefined : this.returned.splice(index, 1)[0]?.entry;
      if (entry) {
        wait.succeed(entry.output, { signal_at_ms: entry.signal_at_ms });
        continue;
      }
      const next = this.unused("signals", name);
      if (next.length === 0 || (next[0] instanceof After && !this.isSent(next[0]))) return;
      const [signal] = this.take("signals", name);
      const sentAt = signal instanceof After ? this.startedAt + signal.ms : this.clock.now;
      wait.succeed(undelayed(signal), { signal_at_ms: sentAt });
    }
  }
}
