// The time of a test run. It skips ahead while no code runs, and otherwise passes at real speed.

import { performance } from "node:perf_hooks";
import { nextIteration } from "../real-timers.js";
import { type Clock, SYSTEM_CLOCK } from "../worker/clock.js";

/** Code that ends sooner runs alone and takes no time, so that runs are repeatable. */
const SLOW_MS = 100;

interface Timer {
  due: number;
  action: () => unknown;
}

export class Timeline {
  /** Counts the events that may have changed what the run should do next. */
  changes = 0;

  private readonly timers = new Set<Timer>();
  /** Each cancels a real timer. */
  private readonly alarms = new Set<() => void>();
  /** The attempts whose code is running. */
  private readonly busy = new Set<object>();
  private requests = 0;
  /** When the code last made progress, in both times. */
  private progress = { at: 0, realAt: 0 };
  /** Running code has really taken until this time. */
  private reached = -Infinity;
  private failure: { error: unknown } | undefined;
  private isClosed = false;
  private wake = () => {};

  constructor(public now: number) {}

  get isBusy(): boolean {
    return this.busy.size > 0;
  }

  /** The time of the next timer. */
  get next(): number {
    return this.timers.values().reduce((first, { due }) => Math.min(first, due), Infinity);
  }

  /** Schedules an action, and returns a function that cancels it. */
  at(due: number, action: () => unknown = () => {}): () => void {
    const timer = { due: Math.ceil(due), action };
    this.timers.add(timer);
    return () => void this.timers.delete(timer);
  }

  /** Runs the actions that are due, in order. Returns false if there are none. */
  async fire(): Promise<boolean> {
    const due = [...this.timers].filter((timer) => timer.due <= this.now);
    for (const timer of due.sort((one, other) => one.due - other.due)) {
      if (this.timers.delete(timer)) await timer.action();
    }
    return due.length > 0;
  }

  /** Returns a clock that starts at 0 and skips ahead with this timeline. */
  skippingClock(): Clock {
    const start = this.now;
    return { now: () => this.now - start, at: (time, action) => this.at(start + time, action) };
  }

  /** Returns a real clock that starts at 0. The timeline catches up when one of its timers fires. */
  realClock(): Clock {
    const start = this.now;
    let origin: number | undefined;
    const now = () => {
      const real = performance.now();
      origin ??= real;
      return real - origin;
    };
    const at: Clock["at"] = (time, action) => {
      let cancel = this.alarm(time - now(), () => {
        this.reached = Math.max(this.reached, Math.ceil(start + time));
        cancel = this.at(start + time, action);
        this.changed();
      });
      return () => cancel();
    };
    return { now, at };
  }

  setBusy(attempt: object, isBusy: boolean): void {
    if (isBusy) this.busy.add(attempt);
    else this.busy.delete(attempt);
    this.noteProgress();
  }

  noteProgress(): void {
    this.progress = { at: this.now, realAt: performance.now() };
    this.changed();
  }

  /** Keeps time from passing during a worker's request. */
  async during<T>(request: Promise<T>): Promise<T> {
    this.requests++;
    this.changed();
    try {
      return await request;
    } finally {
      this.requests--;
      this.changed();
    }
  }

  /** Ends the run with an error that the task's code cannot catch. */
  fail(error: unknown): void {
    this.failure ??= { error };
    this.changed();
  }

  /** Waits until all code is idle or slow. */
  async rest(): Promise<void> {
    for (;;) {
      await nextIteration();
      if (this.failure) throw this.failure.error;
      const ms = this.isBusy ? this.msUntil(SLOW_MS) : 0;
      if (this.requests === 0 && ms <= 0) return;
      await this.change(this.requests > 0 ? Infinity : ms);
    }
  }

  /** Returns whether the time may be set. If not, it first waits until that may have changed. */
  async mayReach(time: number): Promise<boolean> {
    const ms = this.msUntil(time - this.progress.at);
    if (!this.isBusy || time <= this.reached || ms <= 0) return true;
    await this.change(ms);
    return false;
  }

  close(): void {
    this.isClosed = true;
    for (const cancel of this.alarms) cancel();
  }

  /** The real time that is left until the code has run this long without progress. */
  private msUntil(durationMs: number): number {
    return this.progress.realAt + durationMs - performance.now();
  }

  private changed(): void {
    this.changes++;
    this.wake();
  }

  private async change(timeoutMs: number): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>();
    this.wake = resolve;
    await promise.finally(this.alarm(timeoutMs, resolve));
  }

  private alarm(ms: number, action: () => void): () => void {
    const clear = SYSTEM_CLOCK.at(performance.now() + ms, action);
    const cancel = () => {
      this.alarms.delete(cancel);
      clear();
    };
    this.alarms.add(cancel);
    if (this.isClosed) cancel();
    return cancel;
  }
}
