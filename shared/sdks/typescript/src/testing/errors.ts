// The errors with which the test kit fails a test.

/** The task waits for an operator, or for an answer or signal that the test does not provide. */
export class TaskStuck extends Error {
  override name = "TaskStuck";
}

export function blocked(reason: string, cause?: unknown): TaskStuck {
  const thrown = cause instanceof Error ? `\nits last attempt threw ${cause}` : "";
  const message = `the task is blocked: ${reason}${thrown}`;
  return new TaskStuck(message, cause === undefined ? {} : { cause });
}

export function notDefined(name: string): TaskStuck {
  return new TaskStuck(`${name} is not defined in this app; add it to the scenario's \`fakes\``);
}

/** The code does not match its journal. A server would block the task with `replay_mismatch`. */
export class ReplayMismatch extends Error {
  override name = "ReplayMismatch";

  constructor(
    /** The ID of the recorded call. */
    readonly step: string,
    readonly kind: "changed" | "missing",
  ) {
    super(
      `${step} ${kind === "changed" ? "was called with different arguments" : "was not called"} ` +
        "on replay; use now(), random(), uuid() or a step for values that vary, and patched() " +
        "for changes to the code",
    );
  }
}
