// The time of a test run, which skips to the next timer whenever no code is running.

import { performance } from "node:perf_hooks";
import { clearTimeout, setTimeout } from "node:timers";
import { AttemptEnded } from "../errors.js";

/** Code that ends sooner takes no time, so that runs are repeatable. Slower code takes real time. */
const SLOW_MS = 100;
/** How long cancelled code may take to end before it is abandoned. */
const UNWIND_MS = 1000;
const WAIT_MS_MAX = 60_000;

export interface Timer {
  due: number;
  /** Cleared to cancel the timer. */
  action: (() => void) | undefined;
}

/** Code that is really running. */
export class Activity {
  since = 0;
  realSince = 0;
  readonly controller = new AbortController();

  constructor(private readonly clock: Clock) {
    this.touch();
  }

  /** Counts its duration from now. */
  touch(): void {
    this.since = this.clock.now;
    this.realSince = performance.now();
  }

  cancel(reason: unknown = new AttemptEnded("the attempt was cancelled")): void {
    this.touch();
    this.controller.abort(reason);
  }
}

export class Clock {
  /** The next timer is last. */
  private readonly timers: Timer[] = [];
  private readonly activities = new Set<Activity>();
  private failure: { error: unknown } | undefined;
  private wake = () => {};

  constructor(public now: number) {}

  /** Schedules an action. Actions that are due together run in the order of scheduling. */
  after(ms: number, action: () => void): Timer {
    const timer = { due: this.now + Math.max(ms, 0), action };
    let [low, high] = [0, this.timers.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if ((this.timers[middle] as Timer).due > timer.due) low = middle + 1;
      else high = middle;
    }
    if (ms < Infinity) this.timers.splice(low, 0, timer);
    this.wake();
    return timer;
  }

  /** Starts code that never rejects. `onEnd` gets no result if the code was abandoned. */
  run<T>(work: (signal: AbortSignal) => Promise<T>, onEnd: (result?: T) => void): Activity {
    const activity = new Activity(this);
    const { signal } = activity.controller;
    let unwinding: NodeJS.Timeout | undefined;
    const end = (result?: T) => {
      clearTimeout(unwinding);
      if (!this.activities.delete(activity)) return;
      this.guard(() => onEnd(result));
      this.wake();
    };
    signal.addEventListener("abort", () => {
      if (this.activities.has(activity)) unwinding = setTimeout(end, UNWIND_MS);
    });
    this.activities.add(activity);
    work(signal).then(end, (error) => this.fail(error));
    return activity;
  }

  /** Runs simulation code. What it throws ends the run, and the task's code cannot catch it. */
  guard(action: () => void): boolean {
    try {
      action();
    } catch (error) {
      this.fail(error);
    }
    return !this.failure;
  }

  /** Returns false if nothing is left that could make `isDone` true. */
  async runUntil(isDone: () => boolean): Promise<boolean> {
    const { timers } = this;
    while (!this.failure) {
      while (timers.length > 0 && !timers.at(-1)?.action) timers.pop();
      const next = timers.at(-1);
      if (isDone() || (!next && this.activities.size === 0)) return isDone();
      const ms = this.realDelay(next?.due ?? Infinity);
      if (next && ms <= 0) {
        this.now = next.due;
        timers.pop()?.action?.();
      } else await this.change(Math.min(ms, WAIT_MS_MAX));
    }
    throw this.failure.error;
  }

  close(): void {
    const running = [...this.activities];
    this.activities.clear();
    for (const activity of running) activity.cancel();
  }

  private fail(error: unknown): void {
    this.failure ??= { error };
    this.wake();
  }

  private change(timeoutMs: number): Promise<void> {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, timeoutMs);
      this.wake = () => {
        clearTimeout(timer);
        resolve();
      };
    });
  }

  /** A timer fires while code runs only if that code has really taken so long. */
  private realDelay(due: number): number {
    if (this.activities.size === 0) return 0;
    const running = [...this.activities];
    const reached = Math.min(...running.map(({ since, realSince }) => realSince + due - since));
    const slow = Math.max(...running.map(({ realSince }) => realSince + SLOW_MS));
    return Math.max(reached, slow) - performance.now();
  }
}
