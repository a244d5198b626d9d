// The calls that show a task's state to its clients.

import { Snapshot } from "../codec.js";
import { Permanent } from "../errors.js";
import { encodePlain } from "../values/pack.js";
import { isRecord } from "../values/unpack.js";
import { type CallSpec, outputOf } from "./call.js";
import { activeAttempt, activeTask, misuse } from "./context.js";
import { isDirectCall } from "./direct-calls.js";
import { durable } from "./operations.js";
import { hasPlainResults } from "./outputs.js";

/**
 * Sets a value that clients can read without a worker. `null` removes it. Values are plain JSON of
 * up to 64 KiB per task, and are never masked. Any other value, such as a `Date`, is refused.
 *
 * A replay compares only the keys, so a deployment can reword a value. Steps and tools cannot
 * publish. They report progress with `Attempt.emit`.
 *
 * @example await publish("status", "Looking up your order");
 */
export function publish(key: string, value: unknown): Promise<void> {
  return record("publish", () => {
    if (typeof key !== "string" || !/^\P{Cc}+$/u.test(key)) {
      throw new Permanent("expected publish(key, value) with a non-empty string as the key");
    }
    const isConverted = hasPlainResults(activeTask()?.execution);
    const values = { [key]: isConverted ? (value ?? null) : encodePlain(value, "value") };
    return publication(`publish.${key}`, "values", values);
  });
}

/** Changes the given labels of the task. `null` removes one. */
export function setLabels(labels: Record<string, string | null>): Promise<void> {
  return record("setLabels", () => {
    const isLabel = (value: unknown) => typeof value === "string" || value === null;
    if (!isRecord(labels) || !Object.values(labels).every(isLabel)) {
      throw new Permanent("setLabels: expected an object whose values are strings or null");
    }
    return publication("set.labels", "labels", labels);
  });
}

function record(callee: string, spec: () => CallSpec): Promise<void> {
  const attempt = activeAttempt();
  if (attempt) {
    const message =
      `${callee}() was called inside step ${attempt.step}, where it cannot be recorded; call it ` +
      "from the task's own code, or stream progress from a step or tool with attempt.emit()";
    return Promise.reject(misuse(message));
  }
  return !activeTask() && isDirectCall() ? Promise.resolve() : durable(callee, spec);
}

/** Replay compares only the keys, so a deployment can reword a status. */
function publication(name: string, part: "values" | "labels", changes: object): CallSpec {
  return {
    name,
    target: `publish:${part}`,
    args: new Snapshot(Object.keys(changes).sort(), "key"),
    kind: "value",
    fields: { kind: "publish" },
    step: { args: { [part]: new Snapshot(changes, part) } },
    read: (entry) => void outputOf(entry),
  };
}
