// The options of flow control, schedules and triggers. Durations look like `30s`.

import type { FunctionPlan, Plan } from "./plan.js";

/** Limits how many steps with the same key run at once, across all tasks and workers. */
export interface ConcurrencyLimit {
  /** The default is the handler's name. Templates can read `args.NAME` and `input.NAME`. */
  key?: string;
  max: number;
}

/** Limits how often steps with the same key start, across all tasks and workers. */
export interface RateLimit {
  /** The default is the handler's name. Templates can read `args.NAME` and `input.NAME`. */
  key?: string;
  /** The total weight that may start within any period. */
  limit: number;
  /** A duration, or `second`, `minute`, `hour` or `day`. */
  per: string;
  /** The weight that may start at once. The default is `limit`. */
  burst?: number;
  /** The weight of one attempt, or a template for it. The default is 1. */
  weight?: number | string;
}

/** If another task has the key: throw `AlreadyRunning`, cancel that task, or return its handle. */
export type SingletonMode = "skip" | "replace" | "join";

export interface Singleton {
  /** By default, all tasks of a kind share one key. Templates can read `input.NAME`. */
  key?: string;
  /** The default is `skip`. */
  mode?: SingletonMode;
}

export interface Debounce {
  /** By default, all tasks of a kind share one key. Templates can read `input.NAME`. */
  key?: string;
  /** How long a task waits for a newer one to replace it. */
  period: string;
  /** The longest delay after the first submission of a series. */
  max?: string;
}

export type DelayedStart = ({ in?: string; at?: never } | { at?: string | Date; in?: never }) & {
  /** Cancels the task if no step has started this long after its start time. */
  expires?: string;
};

/** The flow control options of a step. */
export interface StepFlow {
  /** A number is the maximum number of running steps of this handler. */
  concurrency?: number | ConcurrencyLimit;
  rate?: RateLimit;
  /** From 0 (the default) to 9 (most urgent). */
  priority?: number;
}

/** The flow control options that only a task without a parent can have. */
export interface RootFlow {
  /** A key such as a tenant's ID, or a template for it. Tasks with different keys take turns. */
  fairness?: string;
  /** Allows one unfinished task per key. A string is the mode, or else the key. */
  singleton?: boolean | SingletonMode | (string & {}) | Singleton;
  /** Runs only the last of several submissions in quick succession. A duration is the period. */
  debounce?: string | Debounce;
  /** Delays the start by a duration, or until a time. */
  start?: string | Date | DelayedStart;
}

export const STEP_FLOW = ["concurrency", "rate", "priority"];
export const ROOT_FLOW = ["fairness", "singleton", "debounce", "start"];

/** When a schedule runs, and with what input. */
export type ScheduleOptions = (
  | { cron: string; every?: never }
  | { every: string; cron?: never }
) & {
  /** An IANA time zone. The default is `UTC`. */
  timezone?: string;
  /** Applies while the previous run is unfinished. The default is `skip`, or `queue` with `all`. */
  overlap?: "skip" | "queue" | "replace" | "allow";
  /** Which missed runs to start. The default is `latest`. */
  catch_up?: "none" | "latest" | "all";
  /** The maximum delay that is added to each run. */
  jitter?: string;
  /** The input of each run. Templates can read `schedule.time` and `schedule.name`. */
  input?: object;
};

/** The task that a schedule or trigger starts. */
export type Target =
  { function: string; plan?: never } | { plan: Plan | FunctionPlan; function?: never };

export type ScheduleDefinition = ScheduleOptions & Target;

/** Starts a task for each matching message of a RabbitMQ exchange. */
export type TriggerDefinition = Target & {
  exchange: string;
  routing_key: string;
  /** A CEL expression. Other messages are ignored. */
  if?: string;
  /** A template for the deduplication key. The default is the message ID. */
  key?: string;
  /** The task's input, which may contain templates. The default is the message body. */
  input?: object;
};
