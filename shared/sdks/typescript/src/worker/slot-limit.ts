// Decides how many slots a worker with `concurrency: "auto"` has.

/** An overloaded worker still runs as much as one with the default concurrency. */
export const SLOTS_MIN = 8;
/** The limit of a new or idle worker. */
export const SLOTS_INITIAL = 32;
/** Also the number of slots that `concurrency: Infinity` stands for. */
export const SLOTS_MAX = 10_000;

/** The limit grows only below both of these. */
const HEALTHY = { lagMs: 50, memory: 0.6 };
/** It shrinks above either of these. The gap keeps it from oscillating. */
const OVERLOADED = { lagMs: 250, memory: 0.8 };
/** The share of used slots that counts as full, since some claims are always in transit. */
const FULL = 0.75;
/** Below this share of used slots, the limit decays. */
const SPARSE = 0.25;
/** The share of its used slots that an overloaded worker keeps. */
const BACKOFF = 0.75;

/** A worker's load during one sampling interval. */
export interface Load {
  /** The most slots that were in use at once. */
  used: number;
  /** How late the event loop ran a timer. */
  lagMs: number;
  /** The used share of the heap limit or of the process's memory limit, whichever is higher. */
  memory: number;
}

export function nextLimit(limit: number, { used, lagMs, memory }: Load): number {
  if (lagMs > OVERLOADED.lagMs || memory > OVERLOADED.memory) {
    return Math.max(SLOTS_MIN, Math.min(limit, Math.floor(used * BACKOFF)));
  }
  if (limit > SLOTS_INITIAL && used < limit * SPARSE) {
    return Math.max(SLOTS_INITIAL, Math.floor(limit / 2));
  }
  if (lagMs > HEALTHY.lagMs || memory > HEALTHY.memory) return limit;
  const ceiling = used >= limit * FULL ? SLOTS_MAX : Math.max(limit, SLOTS_INITIAL);
  return Math.min(limit * 2, ceiling);
}
