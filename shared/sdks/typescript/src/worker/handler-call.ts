// One call of a handler. It can have an outcome before the handler's code has stopped running.

import { setMaxListeners } from "node:events";
import { AttemptEnded } from "../errors.js";
import type { TaskOrigin } from "../tenancy.js";
import { Masker } from "./masker.js";
import { type Outcome, returned, thrown } from "./outcome.js";
import { runInScope, type Scope } from "./process-guard.js";

/**
 * How long a handler keeps its slot after a stray error. The wait is bounded because the callback
 * that threw is often the one that would have settled the handler's promise.
 */
const STRAY_GRACE_MS = 5000;

/** A promise that was garbage-collected can never settle, so its handler has stopped. */
const abandoned = new FinalizationRegistry<() => void>((stopped) => stopped());

export interface CallListener {
  /** Called at most once. */
  onOutcome(outcome: Outcome, isStray: boolean): void;
  /** The handler no longer needs its slot. */
  onStopped(): void;
  /** The handler has returned, even if that came too late, or can never return. */
  onSettled(outcome?: Outcome): void;
}

/** The part of an `AbortSignal` that a function's driver needs. A real one is slow to create. */
export class Cancellation {
  aborted = false;
  reason: unknown;
  private readonly listeners: (() => void)[] = [];

  addEventListener(_type: "abort", listener: () => void): void {
    this.listeners.push(listener);
  }

  removeListeners(): void {
    this.listeners.length = 0;
  }

  abort(reason: unknown): void {
    if (this.aborted) return;
    this.aborted = true;
    this.reason = reason;
    for (const listener of this.listeners.splice(0)) listener();
  }
}

export class HandlerCall implements Scope {
  readonly origin: TaskOrigin;
  /** Aborted together with `signal`. */
  readonly cancellation = new Cancellation();
  isRunning = false;
  /** Stays true after a stray error has cost the handler its slot, because it may still act. */
  isUnsettled = false;

  private hasOutcome = false;
  private stray: unknown;
  private promise: Promise<unknown> | undefined;
  private controller: AbortController | undefined;
  /** Dropped when the handler settles, since sockets that it opened keep this object alive. */
  private listener: CallListener | undefined;

  constructor(
    private readonly label: string,
    { tenant, user }: TaskOrigin = {},
    public masker = new Masker(),
  ) {
    this.origin = { tenant, user };
  }

  get signal(): AbortSignal {
    return this.abortController().signal;
  }

  start(handler: () => unknown, listener: CallListener): void {
    this.isRunning = this.isUnsettled = true;
    this.listener = listener;
    this.promise = runInScope(this, () => new Promise((resolve) => resolve(handler())));
    this.promise.then(
      (value) => this.settled(returned(value)),
      (error) => this.settled(thrown(error)),
    );
  }

  /** Aborts the handler's signal. Its listeners are the handler's code, and may throw. */
  cancel(reason: string): void {
    runInScope(this, () => {
      const error = new AttemptEnded(reason);
      this.cancellation.abort(error);
      this.abortController().abort(error);
    });
  }

  /** Stops waiting for a handler that ignores its signal. */
  abandon(): void {
    this.hasOutcome = true;
    if (!this.isRunning) return;
    this.forget();
    console.warn(
      `${this.label}: the handler is still running after it was cancelled, and keeps its slot ` +
        "until it returns. Pass attempt.signal to long operations.",
    );
  }

  onStrayError(error: unknown): void {
    if (this.hasOutcome) {
      if (error === this.stray) return; // `process.exit` both reports and throws its error
      console.error(
        `${this.label}: uncaught error after the attempt: ${this.masker.exception(error)}`,
      );
      return;
    }
    this.hasOutcome = true;
    this.stray = error;
    this.forget();
    setTimeout(() => this.stopped(), STRAY_GRACE_MS).unref();
    this.listener?.onOutcome(thrown(error), true);
    this.cancel("the attempt failed with an uncaught error");
  }

  private forget(): void {
    if (this.promise) abandoned.register(this.promise, () => this.settled());
    this.promise = undefined;
  }

  private settled(outcome?: Outcome): void {
    const { listener, hasOutcome, isRunning } = this;
    this.isRunning = this.isUnsettled = false;
    this.hasOutcome = true;
    this.listener = this.promise = undefined;
    this.cancellation.removeListeners();
    if (outcome && !hasOutcome) listener?.onOutcome(outcome, false);
    if (isRunning) listener?.onStopped();
    listener?.onSettled(outcome);
  }

  private stopped(): void {
    if (!this.isRunning) return;
    this.isRunning = false;
    this.listener?.onStopped();
  }

  /** Created on demand: it is expensive, and most attempts never use it. */
  private abortController(): AbortController {
    if (!this.controller) {
      this.controller = new AbortController();
      setMaxListeners(0, this.controller.signal);
    }
    return this.controller;
  }
}
