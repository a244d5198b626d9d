// Keeps the data of the task page up to date.

import { useEffect, useMemo, useState } from "preact/hooks";
import { ApiError, client, type Schemas, unwrap } from "../api";
import { byUrgency } from "../holds";
import { forgetSummary } from "../input-summaries";
import { follow, type Live, sleep, useLive } from "../live";
import { onUpdate } from "../updates";
import type { Event, Step } from "./history";
import { readTask, TaskReader, type Trace } from "./reader";
import { useRead } from "./reload";

const WAIT_MS = 30_000;
/** How long events are batched between renders. */
const GATHER_MS = 250;
/** The poll interval for changes that produce no event. */
export const POLL_MS = 1500;
/** The pages of steps that are read between renders, after the first page. */
const PAGES_AT_ONCE = 8;
/** The maximum number of holds shown. */
const HOLDS_MAX = 20;

export type Summary = Awaited<ReturnType<typeof readSummary>>;

/** Returns everything that the page shows above the trace. `useTrace` reloads it on events. */
export function useSummary(id: string) {
  const readerOf = useMemo(() => {
    let reader: TaskReader | undefined;
    return (task: Schemas["TaskView"]) => {
      reader ??= new TaskReader(task);
      return reader;
    };
  }, [id]);
  const live = useLive(id, () => readSummary(id, readerOf), POLL_MS, pauseAfter);
  const hasEnded = Boolean(live.value?.task.ended_at);
  const latest = live.value?.task.lineage?.latest;
  // A finished task's events cannot be awaited, but it can still be rewound, forked or continued.
  useEffect(() => {
    if (!hasEnded) return;
    const isOfJob = (task: { id: string }) => task.id === id || task.id === latest;
    return onUpdate((update) => {
      if (update === "resync" || update.tasks.some(isOfJob)) live.reload();
    });
  }, [id, hasEnded, latest]);
  return live;
}

/** `readerOf` is called as soon as the task has been read. */
async function readSummary(id: string, readerOf: (task: Schemas["TaskView"]) => TaskReader) {
  const path = { params: { path: { id } } };
  const readOutcome = async () => {
    const task = await readTask(id);
    const reader = readerOf(task);
    const hasResult = task.ended_at || task.state === "blocked";
    const result = hasResult ? await unwrap(client.GET("/v1/tasks/{id}/result", path)) : undefined;
    return { task, reader, result };
  };
  const readHolds = async () => {
    const explain = await unwrap(client.GET("/v1/tasks/{id}/explain", path));
    const clockOffset = Date.parse(explain.task.at) - Date.now();
    const listed = (explain.why.holds ?? [])
      .filter(needsOperator)
      .sort(byUrgency)
      .slice(0, HOLDS_MAX);
    const asking = listed.filter(({ reason }) => /^(approval|input)$/.test(reason));
    const questions = new Map(await Promise.all(asking.map((hold) => questionOf(id, hold))));
    // Without its request, a hold has no digest to which an answer could be bound.
    const holds = listed.filter((hold) => !asking.includes(hold) || questions.get(hold));
    return { explain, clockOffset, holds, questions };
  };
  const readLease = () => unwrap(client.GET("/v1/tasks/{id}/lease", path));
  const [outcome, holds, lease] = await Promise.all([readOutcome(), readHolds(), readLease()]);
  return { ...outcome, ...holds, lease };
}

/** Returns false for the holds that end by themselves. */
export function needsOperator({ reason }: Schemas["HoldView"]): boolean {
  return !/^(timer|task)$/.test(reason);
}

/** Returns a hold with its question, which is undefined if it has just been answered. */
async function questionOf(id: string, hold: Schemas["HoldView"]) {
  const params = { path: { id, step: hold.step ?? "" } };
  const call = client.GET("/v1/tasks/{id}/steps/{step}/question", { params });
  const question = await unwrap(call).catch((error) => {
    if (error instanceof ApiError && [404, 409].includes(error.problem.status)) return undefined;
    throw error;
  });
  return [hold, question] as const;
}

/** Returns the poll interval. Polling is needed because claims and progress produce no events. */
function pauseAfter({ task }: Summary): number | undefined {
  if (task.ended_at) return undefined;
  if (task.steps.ready) return POLL_MS;
  return task.steps.running ? 5000 : 30_000;
}

export function readInput(id: string): Promise<unknown> {
  return unwrap(client.GET("/v1/tasks/{id}/input", { params: { path: { id } } }));
}

/** Reads a task's input, and again after a correction, which starts a new round. */
export function useInput({ task, steps }: Trace): Live<unknown> {
  const round = steps.reduce((latest, step) => Math.max(latest, step.round), 1);
  const read = () => {
    forgetSummary(task.id);
    return readInput(task.id);
  };
  return useRead(`${task.id} input`, read, [round]);
}

export interface LiveTrace extends Trace {
  events: Event[];
  /** Whether steps or events are still being read. */
  isLoading: boolean;
  error: Error | undefined;
}

const NO_STEPS: Step[] = [];

/**
 * Loads a task's steps and events in the background, and calls `onNews` for new events. The steps
 * are refreshed whenever `task` is replaced. The task's ID must not change.
 */
export function useTrace({ task, reader }: Summary, onNews: () => void): LiveTrace {
  const history = useEvents(reader, task.ended_at ? task.changed_at : "open", onNews);
  const read = (): ReturnType<TaskReader["readSteps"]> =>
    reader.readSteps(value ? PAGES_AT_ONCE : 1);
  const { value, error, reload } = useRead(`${task.id} steps`, read, [task]);
  useEffect(() => {
    if (value?.more) reload();
  }, [value]);
  return useMemo(
    () => ({
      task,
      steps: value?.steps ?? NO_STEPS,
      histories: reader.histories,
      events: reader.events,
      isLoading: !value || value.more || !history.isLoaded,
      error: error ?? history.error,
    }),
    [task, value, error, history],
  );
}

/** Follows the events until the task ends. A new `run` continues, for instance after a rewind. */
function useEvents(reader: TaskReader, run: string, onNews: () => void) {
  const [state, setState] = useState<{ isLoaded: boolean; error?: Error }>({ isLoaded: false });
  useEffect(() => {
    const over = new AbortController();
    let isLive = false;
    let shownAt = 0;
    const read = async (signal: AbortSignal) => {
      const { count, isLast, hasEnded } = await reader.readEvents(isLive ? WAIT_MS : 0, signal);
      isLive = isLast;
      if (isLive || Date.now() - shownAt > GATHER_MS) {
        shownAt = Date.now();
        setState(({ isLoaded }) => ({ isLoaded: isLoaded || isLast }));
      }
      if (isLive) onNews();
      if (isLive && count > 0 && !hasEnded) await sleep(GATHER_MS);
      return !hasEnded;
    };
    void follow(over.signal, read, (error) => {
      if (!error) return;
      isLive = false;
      setState(({ isLoaded }) => ({ isLoaded, error }));
    });
    return () => over.abort();
  }, [reader, run, onNews]);
  return state;
}
