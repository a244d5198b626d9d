// Stops a task whose other code changes an approved value while the tool runs.

import { createHook } from "node:async_hooks";
import type { Binding } from "../../approvals/binding.js";
import { activeAttempt, activeTask, misuse } from "../../functions/context.js";
import type { Execution } from "../../functions/execution.js";
import type { Attempt } from "../../worker/attempt.js";
import type { ToolState } from "./changes.js";
import { difference, entriesOf, isEmpty } from "./kinds.js";

/** Tells the tool's changes from others by the async context of the callback that makes them. */
export async function withValuesWatched(
  execution: Execution,
  binding: Binding,
  state: ToolState,
  attempt: Attempt,
  run: () => unknown,
): Promise<unknown> {
  binding.checkUnchanged();
  let objects = state.inventory().contents;
  let values = binding.snapshot();
  let isForeign = false;
  let hasOverlapped = false;
  let isViolated = false;

  const compare = () => {
    // Reading the binding is much slower than comparing the objects.
    if ([...objects].every(([it, old]) => isEmpty(difference(old, entriesOf(it))))) return;
    const before = values;
    [objects, values] = [state.inventory().contents, binding.snapshot()];
    isViolated ||= (isForeign || !state.mayWrite) && values !== before;
  };
  const enter = (foreign: boolean) => {
    if (foreign === isForeign) return;
    try {
      compare();
    } catch {
      isViolated = true; // An exception in an async hook would end the process.
    }
    isForeign = foreign;
    hasOverlapped = true;
  };
  const onTurn = () => enter(true);
  const hook = createHook({
    before() {
      const step = activeAttempt();
      const task = step?.task ?? activeTask()?.execution.task;
      // A callback without the task's context can be the tool's, from a shared connection.
      enter(step !== attempt && task === execution.task);
    },
  });
  const stop = () => {
    hook.disable();
    execution.turnListeners.delete(onTurn);
  };
  hook.enable();
  execution.turnListeners.add(onTurn);
  execution.onDiscard(stop);
  try {
    return await run();
  } finally {
    stop();
    compare();
    // A captured variable is part of no object.
    if (hasOverlapped) binding.attemptEnded();
    if (isViolated || (hasOverlapped && binding.hasChanged())) {
      execution.fail(changedMeanwhile(attempt.step));
    }
  }
}

export function changedMeanwhile(step: string): Error {
  return misuse(
    `the task's code changed a value that ${step} reads while it was running; check what the ` +
      "call did, and retry the task to continue. Make such changes in a tool that is a step",
  );
}
