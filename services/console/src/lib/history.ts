// Loads and follows a task's events, and derives step timelines and costs from them.

import { useEffect, useMemo, useState } from "preact/hooks";
import { client, type Schemas, unwrap } from "./api";
import { follow, sleep } from "./live";
import { words } from "./text";

export type Event = Schemas["EventView"];

const PAGE = 200;
const WAIT_MS = 30_000;
/** How long events are batched between renders. */
const GATHER_MS = 500;

export interface History {
  /** Those read so far, the oldest first. */
  events: Event[];
  /** Each step's finished attempts and waits. */
  spans: Map<string, Span[]>;
  /** What each step has cost so far. */
  costs: Map<string, StepCosts>;
  /** Whether the history has caught up and is receiving new events. */
  isLive: boolean;
}

/** Loads a task's history, then calls `onNews` for new events. Restarts if an argument changes. */
export function useHistory(id: string | undefined, onNews: () => void, reopened: number): History {
  const [found, setFound] = useState<{ id: string; events: Event[]; isLive: boolean }>();

  useEffect(() => {
    if (!id) return;
    const over = new AbortController();
    const events: Event[] = [];
    let shownAt = 0;
    let after: string | undefined;
    let isLive = false;
    const read = async (signal: AbortSignal) => {
      const query = { limit: PAGE, wait_ms: isLive ? WAIT_MS : 0, ...(after && { after }) };
      const call = client.GET("/v1/tasks/{id}/events", { params: { path: { id }, query }, signal });
      const page = (await unwrap(call)) as Schemas["EventPage"]; // not the stream of the same path
      if (over.signal.aborted) return false;
      after = page.next;
      events.push(...page.events);
      isLive = page.ended === true || page.events.length < PAGE;
      if (isLive || Date.now() - shownAt > GATHER_MS) {
        shownAt = Date.now();
        setFound({ id, events: [...events], isLive });
      }
      if (isLive && page.events.length > 0) {
        onNews();
        if (!page.ended) await sleep(GATHER_MS);
      }
      return !page.ended;
    };
    void follow(over.signal, read, (error) => {
      if (!error) return;
      isLive = false;
      setFound({ id, events: [...events], isLive });
      onNews(); // which then goes on reading by itself
    });
    return () => over.abort();
  }, [id, onNews, reopened]);

  const { events, isLive } = found && found.id === id ? found : NOTHING;
  const spans = useMemo(() => spansOf(events), [events]);
  const costs = useMemo(() => costsOf(events), [events]);
  return { events, spans, costs, isLive };
}

const NOTHING: Omit<History, "spans" | "costs"> = { events: [], isLive: false };

/** An attempt or a wait on a step's timeline. */
export interface Span {
  kind: "ran" | "failed" | "held" | "retrying";
  from: string;
  /** Absent while the span is ongoing. */
  to?: string | null | undefined;
  /** The attempt that ran or failed. */
  attempt?: number;
  /** How it failed, or why it was held. */
  about?: string;
}

/** The data fields of step events. Each event type has a subset. */
interface Told {
  attempt: number;
  started_at: string;
  class: string;
  message: string;
  hold: { reason: string };
  /** The rewound steps, each with its number of unfinished dependencies. */
  steps: [string, number][];
}

/** Ends a step's wait, or begins the next one. */
const MOVES = /^(step_|retry_scheduled|timer_fired|children_joined)/;
/** Ends all waits. */
const STOPS = /^(stop_requested|task_failing|task_ended)$/;

export function spansOf(events: Event[]): Map<string, Span[]> {
  const spans = new Map<string, Span[]>();
  const waits = new Map<string, Span>();
  const add = (step: string, span: Span) => {
    const before = spans.get(step);
    if (before) before.push(span);
    else spans.set(step, [span]);
  };
  const endWait = (step: string, to: string) => {
    const wait = waits.get(step);
    if (wait) add(step, { ...wait, to });
    waits.delete(step);
  };
  for (const { step, type, at, data } of events) {
    if (STOPS.test(type)) for (const waiting of [...waits.keys()]) endWait(waiting, at);
    if (type === "task_rewound") for (const [again] of (data as Told).steps) endWait(again, at);
    if (!step) continue;
    if (MOVES.test(type)) endWait(step, at);
    const told = data as Told;
    const ended = { from: told.started_at, to: at, attempt: told.attempt };
    if (type === "step_succeeded") add(step, { kind: "ran", ...ended });
    if (type === "attempt_failed") {
      add(step, { kind: "failed", ...ended, about: `${words(told.class)}: ${told.message}` });
    }
    if (type === "retry_scheduled") waits.set(step, { kind: "retrying", from: at });
    if (type === "step_held") {
      waits.set(step, { kind: "held", from: at, about: words(told.hold.reason) });
    }
  }
  return spans;
}

/** Amounts in millionths, by meter. */
export type Cost = Record<string, number>;

/** The cost of each attempt by its number, and at 0 that of the tasks that the step ran. */
export type StepCosts = Map<number, Cost>;

export function costsOf(events: Event[]): Map<string, StepCosts> {
  const costs = new Map<string, StepCosts>();
  for (const { step, data } of events) {
    const told = data as { attempt?: number; cost_usd_micros?: number; meters?: Cost };
    if (!step || !(told.cost_usd_micros || told.meters)) continue;
    const cost = { usd: told.cost_usd_micros ?? 0, ...told.meters };
    const known = costs.get(step) ?? new Map<number, Cost>();
    // Child task costs accumulate. For an attempt, the latest report wins.
    const { attempt = 0 } = told;
    known.set(attempt, attempt === 0 ? sumOf([known.get(0) ?? {}, cost]) : cost);
    costs.set(step, known);
  }
  return costs;
}

export function sumOf(costs: Iterable<Cost>): Cost {
  const sum: Cost = {};
  for (const cost of costs) {
    for (const [meter, micros] of Object.entries(cost)) sum[meter] = (sum[meter] ?? 0) + micros;
  }
  return sum;
}

/** Adds a step's current wait, and its latest attempt if the history does not have it yet. */
export function withPresent(step: Schemas["StepView"], past: Span[] = []): Span[] {
  const spans = [...past];
  const { attempt, started_at: from, attempt_ended_at: to, failure, hold, retry_at } = step;
  if (from && !past.some((one) => one.attempt === attempt)) {
    spans.push({ kind: to && to === failure?.at ? "failed" : "ran", from, to, attempt });
  }
  if (hold) spans.push({ kind: "held", from: hold.since, about: words(hold.reason) });
  if (retry_at) spans.push({ kind: "retrying", from: step.since, to: retry_at });
  return spans;
}
