// The inputs and the record of a task that runs without a server.

import { inspect } from "node:util";
import type { Journal } from "../functions/protocol.js";
import type { Handler } from "../handler.js";

/** An approver's decision. `reject` holds the note, and `modify` the new input. */
export type Approval = "approve" | "expire" | { reject: string; by?: string } | { modify: unknown };

/** Rejects unknown decisions, which JavaScript callers would otherwise not notice. */
export function checkApprovals({ approvals = {} }: Scenario): void {
  for (const [key, script] of Object.entries(approvals)) {
    for (const decision of [script].flat()) {
      if (isApproval(decision)) continue;
      throw new TypeError(
        `\`approvals\` has ${inspect(decision)} for "${key}"; expected "approve", "expire", ` +
          '{ reject: "note" } or { modify: input }, or a list of them',
      );
    }
  }
}

function isApproval(value: unknown): boolean {
  if (typeof value !== "object" || value === null) return value === "approve" || value === "expire";
  return "reject" in value ? typeof value.reject === "string" : "modify" in value;
}

/** The world around a task. A wait without a scripted response expires, or else fails the test. */
export interface Scenario {
  /** Replaces steps, other handlers and child tasks by name. All others run their real code. */
  fakes?: Record<string, Handler>;
  /** Decisions by step ID or name. A list is used in order. */
  approvals?: Record<string, Approval | Approval[]>;
  /** Payloads by signal name, in order. */
  signals?: Record<string, unknown[]>;
  /** The answers to `requestInput`, in order. */
  inputs?: unknown[];
  /** The time at which the task starts. */
  now?: Date;
}

/** The record of a task, including its child tasks and continuations. */
export interface TaskRun<Output> {
  output: Output;
  /** Each attempt of a step, in the order in which they started. */
  calls: { step: string; name: string; input: unknown }[];
  /** The successful steps that declare an effect, and the effects sent with `attempt.effect`. */
  effects: { name: string; request: unknown; receipt: unknown }[];
  /** The detached tasks. They are not run. */
  started: { name: string; input: unknown }[];
  checkpoints: string[];
  logs: string[];
  /** The values passed to `attempt.emit`, including those of failed attempts. */
  chunks: unknown[];
  /** The last version passed to `attempt.source`, by name. */
  sources: Record<string, string>;
  /** The time skipped for sleeps and timeouts. */
  elapsedMs: number;
  /** The journal of the task itself, or of its last continuation. */
  journal: Journal;
}
