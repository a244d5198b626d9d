// Concurrency and rate limits in a test run.

import { durationMs } from "../values/duration.js";
import type { Clock } from "./clock.js";
import { NotSimulated } from "./errors.js";
import type { StepFields } from "./options.js";

const PATH = /\$\{\{\s*((?:args|input)(?:\.\w+)+)\s*\}\}/g;

/** The limits under which an attempt starts. */
export class Demand {
  /** The most attempts that may run at once, by key. */
  readonly slots = new Map<string, number>();
  readonly rate?: { key: string; perMs: number; limit: number; burst: number; weight: number };
  /** The templates in the rate that could not be evaluated. */
  readonly unresolved: string = "";

  constructor(step: StepFields, task: string, input: unknown) {
    const { uses, args, concurrency, rate } = step;
    const read = (template: unknown) => resolve(String(template), { args, input });
    if (step.workspace) this.slots.set(`workspace of ${task}`, 1);
    if (typeof concurrency === "number") this.slots.set(uses, concurrency);
    else if (concurrency) this.slots.set(read(concurrency.key ?? uses), concurrency.max);
    if (!rate) return;
    const { limit, burst = limit } = rate;
    const [key, weight] = [read(rate.key ?? uses), read(rate.weight ?? 1)];
    const perMs = durationMs(rate.per.replace(/^(?=[a-z])/, "1 "));
    // One attempt of unknown weight is assumed to fit, so that only contention is refused.
    this.rate = { key, perMs, limit, burst, weight: /^\d+$/.test(weight) ? +weight : limit };
    this.unresolved = `${key} ${weight}`;
  }
}

export class Flow {
  private readonly running = new Map<string, number>();
  /** By key: the time and weight of each start, latest first, and the earliest time of the next. */
  private readonly starts = new Map<string, { time: number; weight: number }[]>();
  private readonly notBefore = new Map<string, number>();
  private readonly waiting: (() => void)[] = [];

  constructor(private readonly clock: Clock) {}

  /** If the attempt cannot start yet, arranges for `retry` to be called when it might. */
  mustWait(demand: Demand, retry: () => void): boolean {
    for (const [key, most] of demand.slots) {
      if ((this.running.get(key) ?? 0) < most) continue;
      requireResolved(key);
      this.wait(retry);
      return true;
    }
    const ms = this.rateDelay(demand);
    if (ms <= 0) return false;
    requireResolved(demand.unresolved);
    this.clock.after(ms, retry);
    return true;
  }

  /** Calls `retry` when any attempt ends. */
  wait(retry: () => void): void {
    this.waiting.push(retry);
  }

  acquire({ slots, rate }: Demand): void {
    this.count(slots, 1);
    if (!rate) return;
    const start = { time: this.clock.now, weight: rate.weight };
    this.starts.set(rate.key, [start, ...(this.starts.get(rate.key) ?? [])].slice(0, rate.limit));
  }

  release({ slots, rate }: Demand, retryAfterMs = 0): void {
    this.count(slots, -1);
    if (rate && retryAfterMs) this.notBefore.set(rate.key, this.clock.now + retryAfterMs);
    for (const retry of this.waiting.splice(0)) this.clock.after(0, retry);
  }

  private count(slots: Demand["slots"], change: number): void {
    for (const key of slots.keys()) this.running.set(key, (this.running.get(key) ?? 0) + change);
  }

  /** No period may exceed `limit`, and beyond `burst` the starts are evenly spaced. */
  private rateDelay({ rate }: Demand): number {
    if (!rate) return 0;
    const { key, perMs, limit, burst } = rate;
    const { now } = this.clock;
    let [due, total] = [this.notBefore.get(key) ?? now, rate.weight];
    for (const { time, weight } of this.starts.get(key) ?? []) {
      total += weight;
      if (total > limit) return Math.max(due, time + perMs) - now;
      due = Math.max(due, time + Math.ceil((perMs * (total - burst)) / limit));
    }
    return due - now;
  }
}

/** Evaluates the templates that only read a field. */
function resolve(template: string, names: object): string {
  return template.replace(PATH, (text, path: string) => {
    let value: unknown = names;
    for (const name of path.split(".")) value = (value as Record<string, unknown> | null)?.[name];
    if (value === undefined) throw new NotSimulated(`the template ${text}, whose field is missing`);
    return String(value);
  });
}

function requireResolved(text: string): void {
  if (text.includes("${{")) throw new NotSimulated(`the expression in the limit ${text}`);
}
