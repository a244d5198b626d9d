// The inputs and the record of a test run.

import { inspect } from "node:util";
import type { Key } from "../client/messages.js";
import type { Duration } from "../functions/operations.js";
import type { Journal } from "../functions/protocol.js";
import type { Handler } from "../handler.js";
import type { ActingOptions } from "../tenancy.js";
import { durationMs } from "../values/duration.js";
import type { Cost } from "../worker/costs.js";

/** A scripted item with a delay. See `after`. */
export class After<T = unknown> {
  constructor(
    readonly ms: number,
    readonly value: T,
  ) {}
}

/**
 * Delays a scripted item. A signal is sent that long after the task starts. An approval or an answer
 * is given that long after its request, and a fake takes that long.
 *
 * @example signals: { paid: [after("2h", { cents: 500 })] }
 */
export function after<const T = null>(delay: Duration, value: T = null as T): After<T> {
  return new After(durationMs(delay), value);
}

export function undelayed<T>(item: T | After<T>): T {
  return item instanceof After ? item.value : item;
}

export function delayOf(item: unknown): number {
  return item instanceof After ? item.ms : 0;
}

type Timed<T> = T | After<T>;

/** An approver's decision. `reject` holds the note, and `modify` the new input. */
export type Approval = "approve" | "expire" | { reject: string; by?: string } | { modify: unknown };

/** Rejects unknown decisions, which JavaScript callers would otherwise not notice. */
export function checkApprovals({ approvals = {} }: Scenario): void {
  for (const [key, script] of Object.entries(approvals)) {
    for (const decision of [script].flat()) {
      if (isApproval(undelayed(decision))) continue;
      throw new TypeError(
        `\`approvals\` has ${inspect(decision)} for "${key}"; expected "approve", "expire", ` +
          '{ reject: "note" } or { modify: input }, or a list of them',
      );
    }
  }
}

export function checkFakes({ fakes = {} }: Scenario): void {
  for (const [name, fake] of Object.entries(fakes)) {
    if (fake === undefined || typeof undelayed(fake) === "function") continue;
    throw new TypeError(
      `\`fakes\` has ${inspect(fake)} for "${name}"; expected a function, such as () => result`,
    );
  }
}

function isApproval(value: unknown): boolean {
  if (typeof value !== "object" || value === null) return value === "approve" || value === "expire";
  return "reject" in value ? typeof value.reject === "string" : "modify" in value;
}

/**
 * The world around a task. A wait without a scripted response expires, or else fails the test.
 *
 * A fake or approval fails the test if its name matches no step that was defined or called. So does
 * a cleanup that makes a refused call, unless `check` is false.
 */
export interface Scenario extends Omit<ActingOptions, "groups"> {
  /** Replaces steps, other handlers and child tasks by name. All others run their real code. */
  fakes?: Record<string, Timed<Handler>>;
  /** Decisions by step ID or name. A list is used in order. */
  approvals?: Record<string, Timed<Approval> | Timed<Approval>[]>;
  /** Payloads by signal name, in order. They match any key and any sender. */
  signals?: Record<string, unknown[]>;
  /** The answers to `requestInput`, in order. */
  inputs?: unknown[];
  /** The bodies posted to callback URLs, in order of creation. A delay counts from then. */
  callbacks?: unknown[];
  /**
   * How long after its start the task is cancelled. The run then resolves with the status
   * `cancelled`. The modes are those of `TaskHandle.cancel`; the default is `halt`.
   */
  cancel?: Duration | { after: Duration; mode?: "halt" | "drain" | "undo" };
  /** The time at which the task starts. */
  now?: Date;
  /** If false, the run resolves with the task's `error` instead of rejecting. */
  check?: boolean;
}

/** The record of a task, including its child tasks and continuations. */
export interface TaskRun<Output> {
  /** A task is `blocked` when its own code throws. */
  status: "completed" | "blocked" | "failed" | "cancelled";
  /** `null` unless the task has completed. */
  output: Output;
  error?: unknown;
  /** Why the cleanup of a cancelled or failed task did not finish, such as a refused call. */
  cleanupErrors: string[];
  /** Each attempt of a step, in the order in which they started. */
  calls: { step: string; name: string; input: unknown }[];
  /** The successful steps that declare an effect, and the effects sent with `attempt.effect`. */
  effects: { name: string; request: unknown; receipt: unknown }[];
  /** The detached tasks. They are not run. */
  started: { name: string; input: unknown }[];
  checkpoints: string[];
  /** The task's own published values and labels at its end. */
  published: Record<string, unknown>;
  labels: Record<string, string>;
  /** The next action of the last checkpoint. */
  nextAction?: string | undefined;
  /** The files that steps and checkpoints stored, by `STEP/NAME`. */
  artifacts: Record<string, Uint8Array>;
  logs: string[];
  /** The values passed to `attempt.emit`, including those of failed attempts. */
  chunks: unknown[];
  /** The last version passed to `attempt.source`, by name. */
  sources: Record<string, string>;
  /** What the steps reported or else declared, by meter. */
  cost: Cost;
  /** The time skipped for sleeps, timeouts and retries. */
  elapsedMs: number;
  /** The journal of the task itself, or of its last continuation. */
  journal: Journal;
}

/** The part of a run that is recorded while its steps run. */
export type Recording = Omit<
  TaskRun<never>,
  "status" | "output" | "cleanupErrors" | "published" | "labels" | "cost" | "elapsedMs" | "journal"
>;

/** The world around a turn of a conversation. `cancel` stops the turn. */
export interface TurnScenario<State = unknown, Message = unknown> extends Scenario {
  /** The state before the turn, which is not modified. The default is the initial state. */
  state?: State;
  /** The conversation's key. The default is `test`. */
  key?: Key;
  /** The messages that may steer the turn. Without `after`, they are waiting when it starts. */
  messages?: Timed<Message>[];
}

export interface TurnRun<State, Message, Output> extends TaskRun<Output> {
  /** The state that the next turn would get. */
  state: State;
  /** The `messages` that the turn did not take. */
  waiting: Message[];
}
