// Derives each step's attempts, waits, costs and origin from a task's events.

import type { Schemas } from "../api";
import { words } from "../text";

export type Event = Schemas["EventView"];
export type Step = Schemas["StepView"];

/** An attempt or a wait. Times are Unix milliseconds. */
export interface Span {
  kind: "ran" | "failed" | "queued" | "held" | "retrying" | "suspended" | "children";
  from: number;
  /** Absent while the span is ongoing. */
  to?: number | undefined;
  attempt?: number;
  /** The error message, or the hold reason. */
  about?: string | undefined;
  error?: Schemas["ErrorDetails"] | null | undefined;
  isRewound?: boolean;
}

/** Amounts in millionths, by meter. */
export type Cost = Record<string, number>;

export interface StepHistory {
  /** Finished attempts and waits, oldest first. */
  spans: Span[];
  /** The wait that has not ended. */
  wait?: Span | undefined;
  /** The cost of each attempt by its number, and at 0 that of the step's child tasks. */
  costs: Map<number, Cost>;
  /** Who resolved its holds, and how. */
  answers: { actor: string; answer: string; note?: string | undefined }[];
  /** The step that added it, and the sequence number of that event. */
  added?: { by: string; sequence: number };
  /** The sequence number of the event that settled it. */
  settledAt?: number | undefined;
  outputDigest?: string | undefined;
  /** Whether its result was copied from the source of a fork. */
  isInherited?: boolean;
}

export type Histories = Map<string, StepHistory>;

/** The data fields of events. Each event type has a subset. */
interface EventData {
  attempt: number;
  started_at: string;
  message: string;
  error?: Schemas["ErrorDetails"];
  hold: { reason: string };
  answer: string;
  note?: string;
  output_sha256?: string;
  settled?: string;
  cost_usd_micros?: number;
  meters?: Cost;
  /** Added or rewound steps, each with its number of unfinished dependencies. */
  steps?: [string, number][];
  withdrawn?: string[];
}

const ATTEMPT_ENDS = /^(step_succeeded|attempt_failed|function_suspended)$/;
const SETTLES = /^(step_(succeeded|failed|skipped|answered)|timer_fired|children_joined)$/;
const ADDS = /^steps_(added|repeated)$/;
const REWINDS = /^(task_rewound|steps_rewound|round_opened)$/;
/** Events that end all waits. */
export const STOPS = /^(stop_requested|task_failing|task_ended)$/;

/** Returns the steps that an event adds, reruns or withdraws. */
export function stepsListedBy({ type, data }: Event): string[] {
  if (!ADDS.test(type) && !REWINDS.test(type)) return [];
  const { steps = [], withdrawn = [] } = data as EventData;
  return [...steps.map(([id]) => id), ...withdrawn];
}

/** Updates `histories` with the task's next event. */
export function record(histories: Histories, event: Event): void {
  const { type, step, sequence } = event;
  const at = Date.parse(event.at);
  const historyOf = (id: string) => {
    const history: StepHistory = histories.get(id) ?? { spans: [], costs: new Map(), answers: [] };
    histories.set(id, history);
    return history;
  };
  if (STOPS.test(type)) for (const history of histories.values()) endWait(history, at);
  for (const history of stepsListedBy(event).map(historyOf)) {
    if (REWINDS.test(type)) rewind(history, at);
    else if (step) history.added = { by: step, sequence };
  }
  if (step) recordForStep(historyOf(step), event, at);
}

function rewind(history: StepHistory, at: number): void {
  endWait(history, at);
  for (const span of history.spans) span.isRewound = true;
  history.settledAt = undefined;
  history.outputDigest = undefined;
  history.isInherited = false;
}

function recordForStep(history: StepHistory, event: Event, at: number): void {
  const { type, actor, sequence } = event;
  const data = (event.data ?? {}) as EventData;
  if (ATTEMPT_ENDS.test(type)) endAttempt(history, type === "attempt_failed", data, at);
  const wait = waitAfter(type, data, at);
  const settles = SETTLES.test(type) || (type === "step_inherited" && data.settled !== undefined);
  if (wait || settles) {
    endWait(history, at);
    history.wait = wait;
  }
  if (settles) {
    history.settledAt = sequence;
    history.outputDigest = data.output_sha256;
    history.isInherited = type === "step_inherited";
  }
  if (type === "hold_answered") {
    history.answers.push({ actor, answer: data.answer, note: data.note });
  }
  if (data.cost_usd_micros || data.meters) {
    const cost = { usd: data.cost_usd_micros ?? 0, ...data.meters };
    // Child task costs accumulate. For an attempt, the latest report wins.
    const { attempt = 0 } = data;
    history.costs.set(attempt, attempt === 0 ? sumOf([history.costs.get(0) ?? {}, cost]) : cost);
  }
}

function waitAfter(type: string, data: EventData, from: number): Span | undefined {
  if (type === "step_ready") return { kind: "queued", from };
  if (type === "retry_scheduled") return { kind: "retrying", from };
  if (type === "function_suspended") return { kind: "suspended", from };
  return type === "step_held" ? holdSpan(data.hold.reason, from) : undefined;
}

function holdSpan(reason: string, from: number): Span {
  if (reason === "task") return { kind: "children", from };
  return { kind: "held", from, about: words(reason) };
}

function endWait(history: StepHistory, to: number): void {
  if (history.wait && to > history.wait.from) history.spans.push({ ...history.wait, to });
  history.wait = undefined;
}

function endAttempt(history: StepHistory, hasFailed: boolean, data: EventData, to: number): void {
  const from = Date.parse(data.started_at);
  endWait(history, from);
  // Claims are not events, so a cancellation may have ended the queue time too late.
  const last = history.spans.at(-1);
  if (last?.kind === "queued") last.to = Math.max(last.from, Math.min(last.to ?? from, from));
  const { attempt, message: about, error } = data;
  const outcome = hasFailed ? { kind: "failed" as const, about, error } : { kind: "ran" as const };
  history.spans.push({ ...outcome, from, to, attempt });
}

export function sumOf(costs: Iterable<Cost>): Cost {
  const sum: Cost = {};
  for (const cost of costs) {
    for (const [meter, micros] of Object.entries(cost)) sum[meter] = (sum[meter] ?? 0) + micros;
  }
  return sum;
}

/** Returns a step's spans, with its current wait and an attempt that the history lacks. */
export function spansOf(step: Step, history: StepHistory | undefined): Span[] {
  const { spans: past = [], wait } = history ?? {};
  const { attempt, state, started_at, attempt_ended_at: endedAt, failure, hold, retry_at } = step;
  const spans = [...past];
  if (started_at && !past.some((span) => span.attempt === attempt)) {
    const from = Date.parse(started_at);
    if (wait?.kind === "queued" && wait.from < from) spans.push({ ...wait, to: from });
    const ran: Span = { kind: "ran", from, to: endedAt ? Date.parse(endedAt) : undefined, attempt };
    if (endedAt && endedAt === failure?.at) {
      spans.push({ ...ran, kind: "failed", about: failure.message, error: failure.error });
    } else spans.push(ran);
  }
  if (state === "ready") spans.push({ kind: "queued", from: Date.parse(step.since) });
  if (state === "pending" && wait?.kind === "suspended") spans.push(wait);
  if (hold) spans.push(holdSpan(hold.reason, Date.parse(hold.since)));
  if (retry_at) spans.push({ kind: "retrying", from: Date.parse(step.since) });
  return spans;
}

/** Returns the time in spans of the given kinds. */
export function timeIn(spans: Span[], kinds: Span["kind"][], now: number): number {
  const matching = spans.filter(({ kind }) => kinds.includes(kind));
  return matching.reduce((sum, { from, to = now }) => sum + Math.max(to - from, 0), 0);
}

/** Returns the duration of the latest attempt, or the wait of a step that has no handler. */
export function durationOf(spans: Span[], now: number): number | undefined {
  const last = spans.findLast(({ attempt }) => attempt) ?? spans.at(-1);
  if (!last || last.kind === "queued") return undefined;
  return Math.max((last.to ?? now) - last.from, 0);
}

export function isSettled({ state }: Step): boolean {
  return /^(succeeded|failed|skipped|cancelled)$/.test(state);
}

/** Returns a step's state, distinguishing the cases that the API reports under a wider name. */
export function stateOf(step: Step): string {
  if (step.skip_reason === "withdrawn") return "withdrawn";
  if (step.hold?.class === "blocked") return "blocked";
  if (step.state === "held") return "waiting";
  const isSuspended = step.state === "pending" && step.summary === "waiting for its calls";
  return isSuspended ? "waiting" : step.state;
}
