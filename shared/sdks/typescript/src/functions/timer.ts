// One native timer of a task's own code. A real timer says when it is due, but never runs it.

import { AsyncResource } from "node:async_hooks";
import { shared } from "../copies.js";
import { clearTimeout, setTimeout } from "../real-timers.js";
import { runOutsideTask } from "./context.js";
import type { Result } from "./result.js";

/** Node.js cannot wait longer. Such a timer is durable long before then. */
const REAL_MS_MAX = 2 ** 31 - 1;

/** The part of a runtime's timer that the code can use. */
export interface Handle {
  unref(): unknown;
  refresh(): unknown;
}

export interface TimerOwner {
  onDue(timer: Timer): void;
  onCleared(timer: Timer): void;
  onRefreshed(timer: Timer): void;
}

const timers = shared("timers", () => new WeakMap<object, Timer>());

/** Returns false if the value is not the handle of a task's timer. */
export function clearTimer(handle: unknown): boolean {
  const timer = timers.get(handle as object);
  timer?.clear();
  return timer !== undefined;
}

export class Timer {
  readonly handle: Handle;
  /** Set if it settles a promise of `node:timers/promises`. */
  result: Result | undefined;
  private isCleared = false;
  /** Whether the task has let go of the real timer, so that it keeps no process alive. */
  private isDetached = false;
  /** `hasRef()` cannot tell, because on Bun it is false once the real timer has fired. */
  private isReferenced = true;
  private readonly context = new AsyncResource("standfast.timer");

  constructor(
    readonly ms: number,
    private readonly callback: () => void,
    private readonly owner: TimerOwner,
  ) {
    const handle = runOutsideTask(() =>
      setTimeout(() => ms <= REAL_MS_MAX && owner.onDue(this), Math.min(ms, REAL_MS_MAX)),
    );
    const refresh = handle.refresh.bind(handle);
    const method = (run: () => unknown) => ({
      configurable: true,
      writable: true,
      value: () => {
        run();
        return handle;
      },
    });
    const referencing = (change: () => unknown, isReferenced: boolean) =>
      method(() => {
        this.isReferenced = isReferenced;
        change.call(handle);
      });
    this.handle = Object.defineProperties(handle, {
      ref: referencing(handle.ref, true),
      unref: referencing(handle.unref, false),
      close: method(() => this.clear()),
      [Symbol.dispose]: method(() => this.clear()),
      refresh: method(() => this.isCleared || [refresh(), owner.onRefreshed(this)]),
    });
    timers.set(handle, this);
  }

  /** By `unref`, a library says that nothing waits for its housekeeping. */
  get isBackground(): boolean {
    return !this.isDetached && !this.isReferenced;
  }

  run(): void {
    this.context.runInAsyncScope(this.callback);
  }

  detach(): void {
    this.isDetached ||= this.isReferenced;
    this.handle.unref();
  }

  /** Frees the real timer, and with it the code that it refers to. */
  stop(): void {
    this.detach();
    clearTimeout(this.handle as NodeJS.Timeout);
  }

  clear(): void {
    this.isCleared = true;
    this.owner.onCleared(this);
    this.stop();
  }
}
