// Keeps a tool that is task code, which has no footprint, from changing what a running call binds.

import { setTimeout } from "node:timers/promises";
import type { Binding } from "../../approvals/binding.js";
import type { Execution } from "../../functions/execution.js";
import type { Attempt } from "../../worker/attempt.js";
import { changedMeanwhile } from "./watch.js";

/** The call may itself be waiting for the task's code, for example for a lock or a timeout. */
const PAUSE_MS_MAX = 10_000;

/** Pauses the task's code during `run`. If that outlasts the pause, checks its values later. */
export async function withTaskPaused(
  execution: Execution,
  binding: Binding,
  { step, signal }: Attempt,
  run: () => unknown,
): Promise<unknown> {
  binding.checkUnchanged();
  const ended = new AbortController();
  const options = { signal: AbortSignal.any([signal, ended.signal]) };
  let hasResumed = false;
  void execution.hold(async () => {
    hasResumed = await setTimeout(PAUSE_MS_MAX, true, options).catch(() => false);
    if (!hasResumed) return;
    execution.warn(`the task's code continues while ${step} runs, and must not change its values`);
  });
  try {
    return await run();
  } finally {
    ended.abort();
    if (hasResumed) binding.attemptEnded();
    if (hasResumed && binding.hasChanged()) execution.fail(changedMeanwhile(step));
  }
}
