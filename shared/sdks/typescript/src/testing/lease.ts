// A task's budget and permissions in a test run.

import { type Cost, fromMicros, type Headroom } from "../worker/costs.js";
import type { Limit, Terms } from "./options.js";

/** Amounts are in millionths, as on the server, so that sums are exact. */
const ONE = 1_000_000;
/** The meters that count within each task. */
const UNSHARED = ["failures", "repeats", "idle_steps"];
const COUNTED = [...UNSHARED, "seconds", "attempts"];

/** One limit of a lease. */
export class Meter {
  spent = 0;
  reserved = 0;
  bound: number;
  readonly action: string;

  constructor(
    readonly name: string,
    given: Limit,
    readonly lease: Lease,
  ) {
    const terms = typeof given === "object" ? given : { limit: given };
    const { limit = Infinity, ask = Infinity, then = "pause" } = terms;
    this.bound = micros(Math.min(limit, ask));
    this.action = ask < limit ? "pause" : then;
  }

  get left(): number {
    return this.bound - this.spent;
  }

  /** Holds, fails or cancels the task that owns the limit. */
  exceed(what: string): void {
    this.lease.onLimit(this.action, `${what}: its lease allows ${this.bound / ONE} ${this.name}`);
  }
}

export type Reservation = Map<Meter, number>;

/** Its terms also apply to child tasks. */
export class Lease {
  private readonly meters: Meter[];
  private readonly calls = new Map<string, number>();
  /** What was charged to it, including the meters without a limit. */
  private readonly spent = new Map<string, number>();
  /** Its own terms, and those by which continuations have narrowed it. */
  private readonly terms: Terms[];

  constructor(
    terms: Terms,
    private readonly parent: Lease | undefined,
    public onLimit: (action: string, reason: string) => void,
  ) {
    this.terms = [terms];
    const own = Object.entries(terms.limits ?? {}).map(([name, it]) => new Meter(name, it, this));
    this.meters = [...own, ...(parent?.shared ?? [])];
  }

  /** The meters that a handler can report on and that have a limit. */
  get limited(): string[] {
    return this.meters.map(({ name }) => name).filter((name) => !COUNTED.includes(name));
  }

  private get shared(): Meter[] {
    return this.meters.filter(({ name }) => !UNSHARED.includes(name));
  }

  /** Applies those terms that are stricter. What was spent counts towards them. */
  narrow(terms: Terms): void {
    this.terms.push(terms);
    for (const [name, limit] of Object.entries(terms.limits ?? {})) {
      const added = new Meter(name, limit, this);
      const known = this.meters.find((meter) => meter.name === name);
      added.spent = this.spent.get(name) ?? 0;
      if (known) known.bound = Math.min(known.bound, added.bound);
      else this.meters.push(added);
    }
  }

  requiresApproval(effect: string): boolean {
    return this.lists("approve").some((names) => names.includes(effect));
  }

  allowsEffect(effect: string): boolean {
    return effect === "none" || this.lists("effects").every((names) => names.includes(effect));
  }

  allowsSource(name: string): boolean {
    return this.lists("data").every((patterns) => matches(patterns, name));
  }

  /** A list restricts only the kinds that it names, unless it is empty. */
  forbiddenTool(handler: string | undefined, queue: string): string | undefined {
    for (const tools of this.lists("tools")) {
      const queues = tools.filter((it) => it.startsWith("queue:"));
      const handlers = tools.filter((it) => !queues.includes(it));
      const hasHandlers = handlers.length > 0 || tools.length === 0;
      if (handler && hasHandlers && !matches(handlers, handler)) return `handler \`${handler}\``;
      if (queues.length > 0 && !matches(queues, `queue:${queue}`)) return `queue \`${queue}\``;
    }
    return undefined;
  }

  /** Returns the limit that another call with this fingerprint would exceed. */
  repeat(fingerprint: string, counts: boolean): Meter | undefined {
    const count = (this.calls.get(fingerprint) ?? 0) + ONE;
    if (counts) this.calls.set(fingerprint, count);
    return this.meters.find(({ name, left }) => name === "repeats" && count > left);
  }

  /** Returns what an attempt must reserve, or the limit that it exceeds. */
  allowance(estimate: Cost, seconds: number): Reservation | Meter | "wait" {
    const needs: Cost = { ...estimate, attempts: 1 };
    const least = new Map<string, number>();
    for (const meter of this.meters) {
      const { name, left, reserved } = meter;
      const need = name in needs ? micros(needs[name] ?? 0) : undefined;
      if (name === "repeats" || need === 0) continue;
      if (left < (need ?? 1)) return meter;
      if (left - reserved < (need ?? 1)) return "wait";
      const most = name === "seconds" ? micros(seconds) : (need ?? Infinity);
      least.set(name, Math.min(most, left - reserved, least.get(name) ?? Infinity));
    }
    return new Map(this.shared.map((meter) => [meter, least.get(meter.name) ?? 0]));
  }

  /** Raises an attempt's reservation to `most`, or as far as the limits allow. */
  headroom(reservation: Reservation, most: Cost): Headroom {
    const reserved: Cost = {};
    const unspent: Cost = {};
    const own = (meter: Meter) => reservation.get(meter) ?? 0;
    for (const name of this.limited) {
      const meters = this.meters.filter((meter) => meter.name === name);
      const available = meters.map((meter) => own(meter) + meter.left - meter.reserved);
      const granted = Math.min(micros(most[name] ?? 0), ...available);
      for (const meter of meters.filter((it) => own(it) < granted)) {
        meter.reserved += granted - own(meter);
        reservation.set(meter, granted);
      }
      reserved[name] = Math.min(...meters.map(own));
      unspent[name] = Math.min(...meters.map(({ left }) => left));
    }
    return { reserved: fromMicros(reserved), unspent: fromMicros(unspent) };
  }

  charge(cost: Cost): void {
    for (const meter of this.meters) meter.spent += micros(cost[meter.name] ?? 0);
    this.record(cost);
  }

  checkpoint(): void {
    this.spent.delete("idle_steps");
    for (const meter of this.meters) if (meter.name === "idle_steps") meter.spent = 0;
  }

  excess(cost: Cost): Meter | undefined {
    return this.meters.find(({ name, left }) => micros(cost[name] ?? 0) > Math.max(left, 0));
  }

  private record(cost: Cost): void {
    const amounts = Object.entries(cost);
    for (const [name, it] of amounts)
      this.spent.set(name, (this.spent.get(name) ?? 0) + micros(it));
    this.parent?.record(Object.fromEntries(amounts.filter(([name]) => !UNSHARED.includes(name))));
  }

  get restrictsTools(): boolean {
    return this.lists("tools").length > 0;
  }

  private lists(term: "tools" | "effects" | "approve" | "data"): string[][] {
    const own = this.terms.flatMap((it) => (it[term] === undefined ? [] : [[it[term]].flat()]));
    return [...own, ...(this.parent?.lists(term) ?? [])];
  }
}

function micros(amount: number): number {
  return Math.round(amount * ONE);
}

function matches(patterns: string[], name: string): boolean {
  return patterns.some((it) => (it.endsWith("*") ? name.startsWith(it.slice(0, -1)) : name === it));
}
