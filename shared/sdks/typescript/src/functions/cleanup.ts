// Decides which calls a cancelled or failed function may still make, and how its cleanup ends.

import { CallError, Permanent, TaskCancelled } from "../errors.js";
import { failureOf } from "../values/error-classes.js";
import type { CallSpec } from "./call.js";
import type { Ending } from "./execution.js";
import type { Cleanup as Terms } from "./protocol.js";

/** Code that makes this many other calls is ignoring the cancellation. */
const REFUSALS_MAX = 100;

export class Cleanup {
  /** Unwinds the code. */
  readonly error: TaskCancelled;
  /** Whether the code has been cancelled. Until then it replays the function's journal. */
  hasBegun = false;
  /** How the code ended. Other branches may still be cleaning up. */
  ending: Ending | undefined;
  /** Runs once all branches have unwound. */
  lastAction: (() => Promise<void>) | undefined;
  /** Fires the timers that were pending at the cancellation, and returns their number. */
  expireTimers: (() => number) | undefined;

  /** The number of calls that stand for a timer that was cut short, and are not reported. */
  private excused = 0;
  private stray: Ending | undefined;
  private readonly refused: string[] = [];

  constructor(
    readonly terms: Terms,
    task: string,
    private readonly step: string,
    private readonly steps: readonly string[],
  ) {
    this.error = TaskCancelled.during(task, terms.reason);
  }

  get isAbandoned(): boolean {
    return this.refused.length >= REFUSALS_MAX;
  }

  get isFinished(): boolean {
    return this.ending !== undefined || this.isAbandoned;
  }

  /** Cuts timers short. Their branches learn of the cancellation from their next calls. */
  excuse(expire: () => number): void {
    this.excused = Infinity;
    this.excused = expire();
  }

  endExcuses(): void {
    this.excused = 0;
  }

  allows({ kind, isHandler, target, fields }: CallSpec): boolean {
    if (fields?.kind === "callback") return false; // Its URL would already be closed.
    return kind === "value" || (isHandler === true && this.steps.includes(target));
  }

  /** Notes a call that will not run. */
  refuse(name: string): void {
    if (this.excused-- <= 0) this.refused.push(name);
  }

  /** An error in one branch must not keep the others from cleaning up. */
  onStrayError(error: unknown): void {
    if (this.hasBegun && !this.isCancellation(error)) this.stray ??= { error };
  }

  /** Returns the outcome of the cleanup step, once the code has nothing left to do. */
  outcome(): Ending {
    const { refused, stray: ending = this.ending } = this;
    if (refused.length > 0) return { error: new Permanent(this.explain([...new Set(refused)])) };
    if (!ending) {
      const message =
        "the cleanup did not finish, because the code waits for a promise that never settles; " +
        "pass rejections on in `new Promise`, or listen to the task's `signal`";
      return { error: new Permanent(message) };
    }
    if ("output" in ending || this.isCancellation(ending.error)) return { output: null };
    const { error } = ending;
    if (error instanceof Permanent) return ending;
    return { error: new Permanent(`the cleanup threw ${error}`, { cause: error }) };
  }

  private explain(names: string[]): string {
    const state = this.terms.reason === "failed" ? "had failed" : "was cancelled";
    return (
      `${names.join(", ")} did not run, because the task ${state}. Only if a step releases ` +
      "something, define it with { cleanup: true }"
    );
  }

  private isCancellation(error: unknown, depth = 0): boolean {
    if (error === this.error) return true;
    // A failure from the function's own journal may be why the task has ended.
    if (error instanceof CallError) return !failureOf(error).step.startsWith(`${this.step}.`);
    if (!(error instanceof Error) || depth > 8) return false;
    const causes: unknown[] = error instanceof AggregateError ? error.errors : [error.cause];
    return causes.some((cause) => this.isCancellation(cause, depth + 1));
  }
}
