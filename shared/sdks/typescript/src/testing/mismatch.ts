// The error with which the test kit reports non-deterministic or incompatible code.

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
