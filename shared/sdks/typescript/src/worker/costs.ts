// Accumulates an attempt's costs.

/** Amounts by meter: `usd` in dollars, and any other that a lease may limit, such as `tokens`. */
export type Cost = Record<string, number>;

/** What an attempt can spend on each limited meter. */
export interface Headroom {
  reserved: Cost;
  /** The most that it could reserve if no other attempt were running. */
  unspent: Cost;
}

const MILLION = 1_000_000;
const NAME = /^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$/;
/** Meters that the API maintains itself. It rejects reports of them. */
export const COUNTED = ["seconds", "attempts", "failures", "repeats", "idle_steps"];
/** The largest amount that the API accepts, in millionths. */
const MAX = 1_000_000_000 * MILLION;

/** Subtracts a cost from each meter of a budget. */
export function less(budget: Cost, cost: Cost): Cost {
  const left = ([meter, amount]: [string, number]) => [
    meter,
    Math.round((amount - (cost[meter] ?? 0)) * MILLION) / MILLION,
  ];
  return Object.fromEntries(Object.entries(budget).map(left));
}

export function unlessEmpty(cost: Cost): Cost | undefined {
  return Object.keys(cost).length > 0 ? cost : undefined;
}

export function fromMicros(micros: Record<string, number>): Cost {
  return Object.fromEntries(Object.entries(micros).map(([meter, it]) => [meter, it / MILLION]));
}

/** The costs of one attempt so far. */
export class Costs {
  /** In millionths. Integers add up exactly; fractions are rounded only in the sum. */
  private micros = new Map<string, number>();
  /** The estimates of paid calls that are running. They count if the attempt ends first. */
  readonly unfinished = new Set<Cost>();

  /** Adds amounts, or millionths of a dollar. If one is invalid, adds none and throws. */
  add(more: Cost | number): void {
    this.micros = typeof more === "number" ? this.with({ usd: more }, 1) : this.with(more);
  }

  /** Returns the total, plus an optional expected cost. */
  total(more?: Cost): Cost {
    if (!more && this.micros.size === 0) return {};
    const rounded = [...this.with(more ?? {})].map(([name, sum]) => [
      name,
      Math.round(sum) / MILLION,
    ]);
    return Object.fromEntries(rounded.filter(([, sum]) => sum !== 0));
  }

  /** Like `total`, with the meters that were reported as zero. Others cost their estimate. */
  reported(): Cost {
    if (this.micros.size + this.unfinished.size === 0) return {};
    const zeros = [...this.micros.keys()].map((name) => [name, 0]);
    const estimates = new Costs();
    for (const cost of this.unfinished) estimates.add(cost);
    return { ...Object.fromEntries(zeros), ...this.total(estimates.total()) };
  }

  private with(more: Cost, unit = MILLION): Map<string, number> {
    const total = new Map(this.micros);
    for (const [name, given] of Object.entries(more)) {
      const amount = given * unit;
      if (!NAME.test(name) || COUNTED.includes(name)) {
        throw new RangeError(`"${name}" is not a valid cost meter`);
      }
      const sum = (total.get(name) ?? 0) + amount;
      if (!(amount >= 0 && sum <= MAX)) {
        throw new RangeError(`${given} cannot be added to the cost in ${name}`);
      }
      total.set(name, sum);
    }
    return total;
  }
}
