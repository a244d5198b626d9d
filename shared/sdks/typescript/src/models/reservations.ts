// Divides an attempt's reservation among its parallel model calls.

import { shared } from "../copies.js";
import { pause } from "../transport/retry.js";
import type { Attempt } from "../worker/attempt.js";
import { type Cost, Costs, less } from "../worker/costs.js";

/** How long a call waits for other attempts. They may be waiting for this attempt's budget. */
const WAIT_MS_MAX = 60_000;
const POLL_MS_MIN = 50;
const POLL_MS_MAX = 2000;

export interface Demand {
  /** Needed to start, and charged if the worker is lost. */
  estimate: Cost;
  /** The most that the call can use. */
  bound: Cost;
  /** Fits the call into the free budget, and returns the most that it can then cost. */
  fit(free: Cost): Cost;
}

const byAttempt = shared("reservations", () => new WeakMap<Attempt, Reservations>());

export class Reservations {
  private readonly shares = new Map<Demand, Cost>();
  /** Calls are admitted one at a time, so that two never count on the same free budget. */
  private queue: Promise<unknown> = Promise.resolve();
  private released = new AbortController();

  private constructor(private readonly attempt: Attempt) {}

  static of(attempt: Attempt): Reservations {
    return byAttempt.getOrInsertComputed(attempt, () => new Reservations(attempt));
  }

  /** Waits until the call has its share, or throws `LimitReached`. */
  acquire(demand: Demand, signal: AbortSignal): Promise<void> {
    const acquired = this.queue.then(async () => {
      const free = await this.waitForRoom(demand, signal);
      // Without headroom, only `reserve` can cover the full shares of the other calls.
      const others = [...this.shares].map(([{ estimate }, share]) => (free ? estimate : share));
      await this.attempt.reserve(sum([...others, demand.estimate]));
      this.shares.set(demand, demand.fit(free ?? demand.estimate));
    });
    this.queue = acquired.catch(() => {});
    return acquired;
  }

  /** Idempotent. */
  release(demand: Demand): void {
    if (this.shares.delete(demand)) this.released.abort();
  }

  /** Returns the budget that is free for a call, if that covers its estimate. */
  private async waitForRoom(demand: Demand, signal: AbortSignal): Promise<Cost | undefined> {
    for (let waitedMs = 0; waitedMs < WAIT_MS_MAX;) {
      signal.throwIfAborted();
      this.released = new AbortController();
      const taken = sum([...this.shares.values()]);
      const room = await this.attempt.headroom(sum([taken, demand.bound]));
      if (!covers(room.unspent, demand.estimate)) break;
      const free = less(room.reserved, taken);
      if (covers(free, demand.estimate)) return free;
      const hasOwnCalls = this.shares.size > 0;
      const ms = hasOwnCalls ? POLL_MS_MAX : Math.min(POLL_MS_MIN + waitedMs, POLL_MS_MAX);
      await pause(ms, AbortSignal.any([signal, this.released.signal]));
      if (!hasOwnCalls) waitedMs += ms;
    }
    return undefined;
  }
}

/** A meter that `budget` omits is unlimited. */
export function covers(budget: Cost, cost: Cost): boolean {
  return Object.entries(less(budget, cost)).every(([meter, left]) => left >= 0 || !cost[meter]);
}

function sum(costs: Cost[]): Cost {
  const total = new Costs();
  for (const cost of costs) total.add(cost);
  return total.total();
}
