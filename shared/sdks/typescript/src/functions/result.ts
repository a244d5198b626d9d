// The outcome that the code awaits of a call or a timer.

import { types } from "node:util";
import { type Call, type CallSpec, outputOf } from "./call.js";
import { CallPromise, Link, unobserved } from "./call-promise.js";
import { runOutsideTask } from "./context.js";
import type { JournalEntry } from "./protocol.js";

/**
 * How a result has lost, since the code last asked for it.
 *
 * - `race`: another member has decided its `Promise.race` or `Promise.any`.
 * - `all`: another member of its `Promise.all` has failed.
 * - `suspected`: it was pending when an async function lost, which may be the one that awaits it.
 */
export type Loss = "race" | "all" | "suspected";

/** What `read` returns after it has stopped the function. The code then receives nothing. */
export const STOPPED = Symbol.for("standfast.stopped");

export class Result {
  readonly link: Link = new Link([this]);
  /** The latest call that was made for it. */
  call: Call | undefined;
  isSettled = false;
  loss: Loss | undefined;
  /** Whether callbacks wait for it, although its `Promise.all` has failed. */
  hasCodeLeft = false;
  /** Called once, when the code next asks for it. */
  whenRead: (() => void) | undefined;

  private readonly resolvers = CallPromise.create(this.link);

  constructor(
    private readonly read: NonNullable<CallSpec["read"]> = outputOf,
    /** Waits for an asynchronous `read`, and passes on its outcome. */
    private readonly hold: (value: Promise<unknown>, result: Result) => void,
  ) {
    // The call may fail while the code awaits another one, or has abandoned this one.
    unobserved(() => this.promise.catch(() => {}));
  }

  get promise(): Promise<unknown> {
    return this.resolvers.promise;
  }

  /** Whether the code awaits it now. */
  get isAwaited(): boolean {
    return this.link.isRead && this.link.isWanted;
  }

  get hasLost(): boolean {
    return this.loss === "race" || this.loss === "all";
  }

  onRead(): void {
    const { whenRead } = this;
    this.loss = this.whenRead = undefined;
    whenRead?.();
  }

  settle(entry: JournalEntry): void {
    if (this.isSettled) return;
    this.isSettled = true;
    try {
      const value = runOutsideTask(() => this.read(entry));
      if (types.isPromise(value)) this.hold(value, this);
      else if (value !== STOPPED) this.resolve(value);
    } catch (error) {
      this.reject(error);
    }
  }

  resolve(value: unknown): void {
    this.isSettled = true;
    this.resolvers.resolve(value);
  }

  reject(error: unknown): void {
    this.isSettled = true;
    this.resolvers.reject(error);
  }
}
