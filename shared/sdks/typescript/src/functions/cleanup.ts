// Decides which calls a cancelled or failed function may still make, and how its cleanup ends.

import { Permanent, TaskCancelled } from "../errors.js";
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
  /** The number of calls that stand for a timer that was cut short, and are not reported. */
  excused = 0;

  private readonly refused: string[] = [];

  constructor(
    readonly terms: Terms,
    private readonly task: string,
    private readonly steps: readonly string[],
  ) {
    this.error = TaskCancelled.during(task, terms.reason);
  }

  get isAbandoned(): boolean {
    return this.refused.length >= REFUSALS_MAX;
  }

  allows({ kind, isHandler, target }: CallSpec): boolean {
    return kind === "value" || (isHandler === true && this.steps.includes(target));
  }

  /** Notes a call that will not run. */
  refuse(name: string): void {
    if (this.excused-- > 0) return;
    if (!this.refused.includes(name))
      console.warn(`standfast: ${this.task}: ${this.explain([name])}`);
    this.refused.push(name);
  }

  /** Returns the outcome of the cleanup step, once the code has nothing left to do. */
  outcome(): Ending {
    const { ending, refused } = this;
    if (refused.length > 0) return { error: new Permanent(this.explain([...new Set(refused)])) };
    if (!ending || "output" in ending || this.isCancellation(ending.error)) return { output: null };
    const { error } = ending;
    if (error instanceof Permanent) return ending;
    return { error: new Permanent(`the cleanup threw ${error}`, { cause: error }) };
  }

  private explain(names: string[]): string {
    const state = this.terms.reason === "failed" ? "had failed" : "was cancelled";
    return (
      `${names.join(", ")} did not run, because the task ${state}. To run a step from \`finally\` ` +
      "or `catch`, define it with app.step(name, body, { cleanup: true })"
    );
  }

  private isCancellation(error: unknown, depth = 0): boolean {
    if (error === this.error) return true;
    if (!(error instanceof Error) || depth > 8) return false;
    const causes: unknown[] = error instanceof AggregateError ? error.errors : [error.cause];
    return causes.some((cause) => this.isCancellation(cause, depth + 1));
  }
}
