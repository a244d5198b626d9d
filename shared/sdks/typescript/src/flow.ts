// The options of flow control, schedules and triggers. Durations look like `30s`.

import type { FunctionPlan, Plan } from "./plan.js";

/** Limits how many steps with the same key run at once, across all tasks and workers. */
export interface ConcurrencyLimit {
  /** The default is the handler's name. Templates can read `args.NAME` and `input.NAME`. */
  key?: string;
  max: number;
  /** Counts all tenants together. By default each has its own limit. */
  shared?: boolean;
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
  /** Counts all tenants together. By default each has its own limit. */
  shared?: boolean;
}

/** If another task has the key: throw `AlreadyRunning`, cancel that task, or return its handle. */
export type SingletonMode = "skip" | "replace" | "join";

export interface Singleton {
  /** The default is the task's kind, and with `join` also its input. Templates can read `input.NAME`. */
  key?: string;
  /** The default is `skip`. */
  mode?: SingletonMode;
}

export interface Debounce {
  /** The default is the task's kind and input. Templates can read `input.NAME`. */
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
  /** A number is the maximum that run at once. A task counts until it ends, also while it waits. */
  concurrency?: number | ConcurrencyLimit;
  /** Limits how often attempts start. */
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

/**
 * When a schedule runs, and with what input.
 *
 * For a task's `cron`, the app's token needs the `submit` permission, which the role `publisher`
 * has. `app.run({ token })` can give the worker another token. If the server rejects the token or
 * the schedule, `App.run` throws `ApiError`.
 *
 * A schedule belongs to the principal that created it, so give all of an app's workers the same
 * one. A paused schedule stays paused when a worker starts. Deploying an app without a
 * `cron` deletes its schedule.
 */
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

/** The origin of a trigger's events: an existing exchange or queue, or a URL of its own. */
export type TriggerSource =
  | { exchange: string; routing_key: string; queue?: never; webhook?: never }
  | { queue: string; exchange?: never; routing_key?: never; webhook?: never }
  | { webhook: TriggerWebhook; exchange?: never; routing_key?: never; queue?: never };

export interface TriggerWebhook {
  verify: "standard" | "stripe" | "github" | "bearer";
  /** Omit it to keep the current one. To rotate it, pass both secrets. */
  secret?: string | string[];
}

/** The signal that a trigger sends. `name`, `key` and `payload` may contain templates. */
export interface TriggerSignal {
  /** Omit it if the trigger's function is a conversation. */
  name?: string;
  key: string;
  /** The default is the event's body. */
  payload?: unknown;
  /** How long it waits for its receiver. The default is seven days. */
  keep?: string;
  /** The principal whose tasks it is for. */
  to?: string;
}

type TriggerAction =
  (Target & { signal?: TriggerSignal }) | { signal: TriggerSignal; function?: never; plan?: never };

/** For each matching event, starts a task, signals one, or does whichever applies. */
export type TriggerDefinition = TriggerSource &
  TriggerAction & {
    /** Takes the event out of an envelope. Any other string is a template for its body. */
    unwrap?: "celery" | "nestjs" | "cloudevents" | (string & {});
    /** A CEL expression. Other events are ignored. */
    if?: string;
    /** A template for the event's deduplication ID. The default is the message ID. */
    id?: string;
    /** A template for the task's key. The default is the event's ID. */
    key?: string;
    /** The task's input, which may contain templates. The default is the event's body. */
    input?: object;
    /** Templates for the task's labels and goal. */
    labels?: Record<string, string>;
    goal?: string;
  };
