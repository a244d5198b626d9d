// The time by which an attempt's deadlines are measured.

import { performance } from "node:perf_hooks";
import { clearTimeout, setTimeout } from "../real-timers.js";
import { TIMER_MS_MAX } from "../transport/retry.js";

/** A monotonic clock in milliseconds. */
export interface Clock {
  now(): number;
  /** Schedules an action, which may run early. Returns a function that cancels it. */
  at(time: number, action: () => void): () => void;
}

export const SYSTEM_CLOCK: Clock = {
  now: () => performance.now(),
  at(time, action) {
    const delay = Math.min(Math.max(0, Math.ceil(time - performance.now())), TIMER_MS_MAX);
    const timer = setTimeout(action, delay);
    return () => clearTimeout(timer);
  },
};
