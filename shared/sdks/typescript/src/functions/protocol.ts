// The messages and limits of `docs/reference/function-protocol.md`.

import type { Step } from "../plan.js";
import type { TaskOrigin } from "../tenancy.js";
import type { Schemas } from "../types.js";

/** The highest version of the replay rules that this SDK implements. */
export const RUNTIME = 4;
/** The limit on each list in a sync request. */
export const BATCH_MAX = 25;
/** The limit on a function's open calls. */
export const OPEN_MAX = 1000;
/** The number of waiting calls that completing a function can cancel. */
export const CLOSE_MAX = 50;
/** The field of a result that names the task's continuation. */
export const CONTINUED_AS = "$continued_as";

export type CallKind = "step" | "local" | "inline" | "value" | "continue";
/** The values with which a turn reads and changes its conversation. */
export type TurnKind = "state" | "messages" | "save";

/** The output of a `state` call. */
export interface TurnOpening {
  key: string;
  turn: number;
  steers: boolean;
  /** Absent if it is the initial one. */
  state?: unknown;
}

/** A value, without the parts that its copies restore from its base. */
export interface Patch {
  value: unknown;
  copies?: Copy[];
}

export interface Copy {
  /** The JSON Pointers of the target, and of the source if it differs. */
  to: string;
  from?: string;
  /** An array or string gets `count` items or bytes from `start`, inserted `at` an index. */
  at?: number;
  start?: number;
  count?: number;
  /** An object gets all fields that it lacks, except these. */
  without?: string[];
}

/** What a tool runs from besides its arguments. An approval shows and covers it. */
export interface Covers {
  context?: object | undefined;
  defaults?: object;
  /** The JSON Schema that an approver's changes to the arguments must match. */
  parameters?: object;
}

export interface CallMessage {
  step: Partial<Step> & { id: string };
  seen: number;
  fingerprint: string;
  kind?: CallKind | TurnKind | "publish" | "callback";
  interruptible?: true;
  /** Returned with the call's entry. It finds the call if the order of calls varies. */
  hint?: string;
  covers?: Covers;
  /** The next action of a checkpoint. */
  next_action?: string;
  /** Of a continuation: the waits whose signals the code has not received, oldest first. */
  unread?: string[];
  /** The open calls of child tasks that have lost a race. */
  overtakes?: string[];
  base?: string;
  copies?: Copy[];
}

/** The origin of a function's clock and random values. The server stores it with the first call. */
export interface Beginning {
  started_at_ms: number;
  seed: string;
}

export interface SyncRequest extends Partial<Beginning> {
  from: number;
  recorded: number;
  runtime: number;
  /** The names of the app's cleanup steps. */
  cleanup: string[];
  pinned?: true;
  calls?: CallMessage[];
  start?: string[];
  cancel?: string[];
  abandon?: string[];
  close?: true;
  /** The waits whose signals the code has returned without. */
  unread?: string[];
  suspend?: true;
  missing?: string;
  /** With `missing`: the error that the code threw instead. */
  error?: string;
  /** With `missing`: a new call, if the code is waiting for no recorded one. */
  instead?: string;
  /** The calls with `may_differ` that the code has made with other arguments. */
  changed?: ChangedCall[];
  describe?: true;
}

export type ChangedCall = Schemas["ChangedCall"];

export interface SyncResponse extends Partial<Beginning> {
  status: "running" | "suspended" | "ended";
  run: number | string;
  length: number;
  entries?: JournalEntry[];
  open?: string[];
  claims?: Schemas["Claim"][];
  is_root?: boolean;
  /** The version under which the journal was recorded. The default is 1. */
  runtime?: number;
  cleanup?: Cleanup | null;
  /** The open calls, if the request had `describe`. */
  described?: Record<string, Description>;
  /** The length of the journal at the last suspension. */
  delivered?: number;
  /** From a test kit only: the calls whose delayed fakes it has started in the function's place. */
  started?: string[];
}

/** What replay compares of a recorded call. */
export interface Description {
  /** Absent once an operator has answered `keep`. */
  fingerprint?: string | undefined;
  hint?: string | undefined;
  /** The build that made the call, unless it is this one. */
  other_build?: string | undefined;
  /** Whether the code may receive it although the call's arguments have changed. */
  may_differ?: boolean | undefined;
}

/** What a cleanup step unwinds. Its journal starts with the first `at` entries of `function`. */
export interface Cleanup {
  function: string;
  at: number;
  reason: "cancelled" | "failed";
}

/** The response to the completion of a call. */
export interface Completion {
  position?: number | null;
  output?: unknown;
  at_ms?: number | undefined;
}

/** A call that has settled. */
export interface JournalEntry extends Description {
  step: string;
  status: "succeeded" | "failed" | "rejected" | "expired" | "skipped" | "cancelled";
  output?: unknown;
  class?: string | undefined;
  message?: string | undefined;
  error?: Schemas["ErrorDetails"] | undefined;
  by?: string | undefined;
  note?: string | undefined;
  /** When the call settled, by the server's clock. */
  at_ms?: number | undefined;
  /** When the server accepted the signal that a wait has received. */
  signal_at_ms?: number | undefined;
}

/** The recorded history of a function. */
export interface Journal extends TaskOrigin, Partial<Beginning> {
  function: string;
  /** The ID of the recorded task. */
  task?: string;
  /** The function's step. The default is `main`. */
  step?: string;
  /** The version under which the journal was recorded. The default is 1. */
  runtime?: number;
  input: unknown;
  entries: JournalEntry[];
  /** The IDs of the calls that have not settled. */
  open: string[];
  described?: Record<string, Description>;
}

/** Returns the ID of the task in which a function continued, given its result. */
export function continuationOf(output: unknown): string | undefined {
  const id = (output as Record<string, unknown> | null)?.[CONTINUED_AS];
  return typeof id === "string" && Object.keys(output as object).length === 1 ? id : undefined;
}
