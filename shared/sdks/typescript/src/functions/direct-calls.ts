// Refuses the calls outside a task that would skip a guard.

import { AsyncLocalStorage } from "node:async_hooks";
import { shared } from "../copies.js";
import { Permanent } from "../errors.js";
import { effectOf } from "../floor.js";
import type { StepFieldOptions } from "../plan.js";
import { activeAttempt, activeTask, executions, lacksContext, misuse } from "./context.js";
import { turnOwner } from "./turns.js";

/** Starts the task ID of a direct call. */
export const LOCAL_TASK = "local-";

const origins = shared("callOrigins", () => new AsyncLocalStorage<"direct" | "middleware">());

/** Returns whether the caller is the code of a running task, or one of its steps. */
export function inTask(): boolean {
  return activeTask() !== undefined || activeAttempt()?.task.startsWith(LOCAL_TASK) === false;
}

/**
 * Declares that the plain steps, tools and models that `body` calls belong to no task. You need it
 * only if such a call is refused because it may be a task's callback. In a task it changes nothing.
 *
 * A step with `approval`, `effect`, `concurrency` or `rate` still throws.
 */
export function directly<T>(body: () => T): T {
  return activeTask() ? body() : origins.run("direct", body);
}

export function isDirectCall(): boolean {
  return origins.getStore() === "direct";
}

export function inMiddleware<T>(body: () => T): T {
  return origins.run("middleware", body);
}

/** Returns an option that only a task can enforce, if the step has one. */
export function guardOf(options: StepFieldOptions): string | undefined {
  if (options.approval) return "approval";
  if (effectOf(options) !== "none") return "effect";
  return (["concurrency", "rate"] as const).find((guard) => options[guard] != null);
}

/** Refuses a call outside a task if a middleware made it, or if it has lost its task's context. */
export function checkOrigin(name: string): void {
  const origin = origins.getStore();
  if (origin === "middleware") {
    throw new Permanent(`${name}() was called by a middleware; call it from the task instead`);
  }
  const refusal = lostContext(`${name}()`);
  if (refusal) throw refusal;
  if (origin || activeAttempt()) return;
  for (const { awaitsCallback, task } of executions) {
    if (awaitsCallback)
      throw unrecordedCall(`${name}()`, `while task ${task} waits for a callback`);
  }
}

/** Returns an error for a call without a context that a task's code has set off, as in a pool. */
export function lostContext(callee: string): Permanent | undefined {
  const owner = lacksContext() && !origins.getStore() ? turnOwner() : undefined;
  return owner && unrecordedCall(callee, `by code that task ${owner.task} has woken`);
}

function unrecordedCall(callee: string, how: string): Permanent {
  return misuse(
    `${callee} was called outside any task ${how}, so it would not be recorded. A pool or queue ` +
      "can lose the task's context: pass it AsyncLocalStorage.bind(callback). If the call belongs " +
      "to no task, wrap it in directly(() => …)",
  );
}

/** `test` is the code that runs the step without its guard. */
export function unguarded(name: string, guard: string, test: string): Permanent {
  return misuse(
    `${name} has \`${guard}\`, so it cannot run outside a task. Call it from a task, and start ` +
      `that with task.start(…). In a test, ${test} runs its code alone`,
  );
}

/** Runs the body of a definition for its `function`, which must not bypass a running task. */
export async function runBody<T>(name: string, run: () => T): Promise<Awaited<T>> {
  if (!inTask()) return await directly(run);
  throw misuse(
    `${name}.function() would run unrecorded inside a task; call ${name}(…) from the task, or ` +
      "move shared code into a plain function",
  );
}
