// Stores the outcomes of parallel tool calls in the order in which the tools finish.
//
// The task receives them in the journal's order, and concurrent reports can overtake each other.

import type { CallSpec } from "../functions/call.js";
import type { Execution } from "../functions/execution.js";
import type { Handler } from "../handler.js";

/** Resolves when the tool that finished last has reported its outcome. */
const reports = new WeakMap<Execution, Promise<void>>();

export function inFinishOrder(execution: Execution, spec: CallSpec & { body: Handler }): CallSpec {
  let onReported = () => {};
  const body: Handler = async (args, attempt) => {
    const reported = new Promise<void>((resolve) => {
      onReported = resolve;
    });
    try {
      return await spec.body(args, attempt);
    } finally {
      const { signal } = attempt;
      if (!signal.aborted) {
        const earlier = reports.get(execution) ?? Promise.resolve();
        reports.set(execution, reported);
        await new Promise((resolve) => {
          signal.addEventListener("abort", resolve);
          void earlier.then(resolve);
        });
      }
    }
  };
  const onAttemptEnded = () => {
    onReported();
    spec.onAttemptEnded?.();
  };
  return { ...spec, body, onAttemptEnded };
}
