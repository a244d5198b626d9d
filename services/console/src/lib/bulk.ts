// Previews and runs the cancellation or retry of many tasks, and the answer to identical holds.

import { sendAnswer } from "./actions";
import { ApiError, client, type Schemas, unwrap } from "./api";
import { groupKey, type InboxFilter, type InboxItem, readInbox } from "./inbox";
import { readAnswer } from "./shown-holds";
import { plural } from "./text";

type Task = Schemas["TaskView"];
type Listed = Pick<Task, "id" | "goal" | "kind">;
type Filter = Schemas["StopFilter"];
export type Skipped = Schemas["StopRefused"];
export type StopMode = Schemas["StopMode"];

/** Selected tasks, or all tasks that match a filter. */
export type Selection = { tasks: Task[] } | { filter: Filter };

/** The holds in the inbox that are identical to one, and what to do with them. */
export interface HoldGroup {
  like: InboxItem;
  filter: InboxFilter;
  remedy: Schemas["AnswerView"] | { rewindTo: string };
}

export interface Preview {
  /** The number of tasks that would change. */
  count: number;
  /** What would happen to them in total. */
  consequences: string[];
  /** Those tasks, if they were selected individually. */
  tasks: Listed[];
  skipped: Skipped[];
  /** Applies the change to the previewed tasks only. */
  run: (options: RunOptions) => Promise<void>;
}

interface RunOptions {
  note: { reason?: string };
  signal: AbortSignal;
  onProgress: (changed: number, skipped: Skipped[]) => void;
}

/** Leaves connections for the page's other requests. */
const CONCURRENCY = 3;
/** Tasks per request, small enough for frequent progress updates. */
const RETRIES_PER_PAGE = 50;

export function previewCancel(selection: Selection, mode: StopMode, signal: AbortSignal) {
  return "tasks" in selection
    ? cancelSelected(selection.tasks, mode, signal)
    : cancelMatching(selection.filter, mode, signal);
}

export function previewRetry(selection: Selection, signal: AbortSignal) {
  return "tasks" in selection
    ? retrySelected(selection.tasks, signal)
    : retryMatching(selection.filter, signal);
}

export async function previewGroup({ like, filter, remedy }: HoldGroup, signal: AbortSignal) {
  const { entries } = await readInbox({ ...filter, waiting: like.hold.reason }, Infinity);
  const identical = entries.filter((item) => groupKey(item) === groupKey(like));
  const held = identical.map(({ task, goal = "", kind, hold }) => ({ id: task, goal, kind, hold }));
  if ("rewindTo" in remedy) return rewindEach(held, signal, { to: remedy.rewindTo }, () => "");
  const { answer, effect } = remedy;
  const { previews, skipped } = await previewEach(held, signal, async ({ hold }) =>
    hold.answers?.some((it) => it.answer === answer) ? hold : `Does not accept ${answer}`,
  );
  return {
    count: previews.length,
    consequences: [`Each is answered with ${answer}: ${effect}`],
    tasks: previews.map(([task]) => task),
    skipped,
    run: (options) =>
      changeEach(previews, options, (task, hold) => {
        const body = { answer, digest: hold.digest ?? null, note: options.note.reason ?? null };
        return sendAnswer(task, hold.step, body).catch(async (error) => {
          const isConflict = error instanceof ApiError && error.problem.status === 409;
          const given = isConflict && (await readAnswer({ task, hold }));
          if (!given) throw error;
          throw new ApiError({ ...error.problem, detail: `Already answered by ${given.actor}` });
        });
      }),
  } satisfies Preview;
}

async function cancelSelected(all: Task[], mode: StopMode, signal: AbortSignal): Promise<Preview> {
  const { previews, skipped } = await previewEach(all, signal, async ({ id, ended_at }) => {
    if (ended_at) return "Already finished";
    const params = { path: { id }, query: { mode } };
    return unwrap(client.GET("/v1/tasks/{id}/stop-plan", { params, signal }));
  });
  const items = previews.flatMap(([, plan]) => plan.items);
  // A preview lists a limited number of items of each kind.
  const isPartial = previews.some(([, { counts, items }]) =>
    ["attempt", "effect"].some(
      (it) => (counts[it] ?? 0) > items.filter(({ kind }) => kind === it).length,
    ),
  );
  const count = (kind: string, ...fates: string[]) =>
    items.filter((item) => item.kind === kind && fates.includes(item.fate)).length;
  return {
    count: previews.length,
    consequences: describe([
      [count("attempt", "told_to_end"), "running attempt", "will be interrupted"],
      [count("attempt", "may_finish"), "running attempt", "may finish"],
      [count("effect", "undone"), "side effect", "will be undone"],
      [count("effect", "may_be_undone"), "side effect", "may still be undone by a rewind"],
      [count("effect", "stays"), "side effect", "will not be undone"],
      [count("effect", "may_land", "to_settle", "stays_uncertain"), "side effect", "may occur"],
    ]).map((line) => (isPartial ? `At least ${line}` : line)),
    tasks: previews.map(([task]) => task),
    skipped,
    // No digest: that of a running task is outdated by its next step.
    run: (options) =>
      changeEach(previews, options, (id) => {
        const body = { mode, ...options.note };
        return unwrap(client.POST("/v1/tasks/{id}/stop", { params: { path: { id } }, body }));
      }),
  };
}

function retrySelected(all: Task[], signal: AbortSignal): Promise<Preview> {
  return rewindEach(all, signal, {}, (task) => {
    if (task.stop) return "Cancelled";
    return !task.steps.failed && task.state !== "blocked" ? "No failed steps" : "";
  });
}

/** `objection` returns why a task is skipped, or an empty string. */
async function rewindEach<T extends Listed>(
  all: T[],
  signal: AbortSignal,
  target: { to?: string },
  objection: (task: T) => string,
): Promise<Preview> {
  const { previews, skipped } = await previewEach(all, signal, async (task) => {
    const request = { params: { path: { id: task.id } }, body: target, signal };
    return objection(task) || unwrap(client.POST("/v1/tasks/{id}/rewind/plan", request));
  });
  const plans = previews.map(([, plan]) => plan);
  return {
    count: previews.length,
    consequences: describeRetry({
      steps: plans.flatMap((plan) => plan.steps).length,
      ended: plans.filter((plan) => plan.reopens).length,
      effects: plans.flatMap((plan) => plan.effects).length,
    }),
    tasks: previews.map(([task]) => task),
    skipped,
    run: (options) =>
      changeEach(previews, options, (id, { digest }) => {
        const body = { ...target, digest, ...options.note };
        return unwrap(client.POST("/v1/tasks/{id}/rewind", { params: { path: { id } }, body }));
      }),
  };
}

async function cancelMatching(filter: Filter, mode: StopMode, signal: AbortSignal) {
  const pages = await allPages(signal, (cursor) =>
    unwrap(client.POST("/v1/stops/count", { body: { filter, mode, ...cursor }, signal })),
  );
  const [expected, now = ""] = [sum(pages, "tasks"), pages[0]?.now];
  const before = filter.created_before;
  const previewed = {
    ...filter,
    created_before: before && before < now ? before : now,
    ...(filter.waiting && { as_of: now }),
  };
  const run: Preview["run"] = async ({ note, signal, onProgress }) => {
    await allPages(signal, async (cursor) => {
      const body = { filter: previewed, mode, expected, ...note, ...cursor };
      const page = await unwrap(client.POST("/v1/stops", { body }));
      onProgress(page.stopped, page.refused ?? []);
      return page;
    });
  };
  const skipped = pages.flatMap((page) => page.refused ?? []);
  return { count: expected, consequences: [], tasks: [], skipped, run } satisfies Preview;
}

async function retryMatching(filter: Filter, signal: AbortSignal): Promise<Preview> {
  const pages = await allPages(signal, (cursor) =>
    unwrap(client.POST("/v1/rewinds/count", { body: { filter, ...cursor }, signal })),
  );
  const [expected, previewed] = [sum(pages, "tasks"), { ...filter, as_of: pages[0]?.now ?? "" }];
  const [steps, ended, effects] = [sum(pages, "steps"), sum(pages, "ended"), sum(pages, "effects")];
  return {
    count: expected,
    consequences: describeRetry({ steps, ended, effects }),
    tasks: [],
    skipped: pages.flatMap((page) => page.refused ?? []),
    run: async ({ note, signal, onProgress }) => {
      await allPages(signal, async (cursor) => {
        const body = { filter: previewed, expected, limit: RETRIES_PER_PAGE, ...note, ...cursor };
        const page = await unwrap(client.POST("/v1/rewinds", { body }));
        onProgress(page.rewound, page.refused ?? []);
        return page;
      });
    },
  };
}

function describeRetry({ steps, ended, effects }: Record<"steps" | "ended" | "effects", number>) {
  return describe([
    [steps, "step", "will run again"],
    [ended, "finished task", "will be reopened"],
    [effects, "side effect", "will be kept and not sent again"],
  ]);
}

function describe(facts: [count: number, noun: string, outcome: string][]): string[] {
  return facts.flatMap(([count, noun, outcome]) =>
    count > 0 ? [`${plural(count, noun)} ${outcome}`] : [],
  );
}

/** Previews each task. `preview` returns a string, or fails, to skip one. */
async function previewEach<T extends Listed, Plan extends object>(
  tasks: T[],
  signal: AbortSignal,
  preview: (task: T) => Promise<Plan | string>,
) {
  const results = new Map<T, Plan | string>();
  await forEach(tasks, signal, async (task) => {
    results.set(task, await preview(task).catch(rejection));
  });
  const [previews, skipped]: [[T, Plan][], Skipped[]] = [[], []];
  for (const task of tasks) {
    const result = results.get(task);
    if (typeof result === "string") skipped.push({ id: task.id, why: result });
    else if (result) previews.push([task, result]);
  }
  return { previews, skipped };
}

function changeEach<Plan>(
  previews: [Listed, Plan][],
  { signal, onProgress }: RunOptions,
  change: (id: string, plan: Plan) => Promise<unknown>,
): Promise<void> {
  return forEach(previews, signal, ([{ id }, plan]) =>
    change(id, plan).then(
      () => onProgress(1, []),
      (error) => onProgress(0, [{ id, why: rejection(error) }]),
    ),
  );
}

/** Returns why the API rejected one task. Any other error fails the whole operation. */
function rejection(error: unknown): string {
  if (error instanceof ApiError && [403, 404, 409].includes(error.problem.status)) {
    return error.message;
  }
  throw error;
}

/** Stops at the first error, and throws it once the running calls have ended. */
async function forEach<T>(items: T[], signal: AbortSignal, call: (item: T) => Promise<void>) {
  const errors: unknown[] = [];
  const queue = items.values();
  const work = async () => {
    for (const item of queue) {
      if (signal.aborted || errors.length > 0) return;
      await call(item).catch((error) => errors.push(error));
    }
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, work));
  if (errors.length > 0) throw errors[0];
}

async function allPages<Page extends { next_cursor?: string | null }>(
  signal: AbortSignal,
  read: (cursor: { cursor?: string }) => Promise<Page>,
): Promise<Page[]> {
  const pages = [await read({})];
  for (let cursor = pages[0]?.next_cursor; cursor && !signal.aborted;) {
    pages.push(await read({ cursor }));
    cursor = pages.at(-1)?.next_cursor;
  }
  return pages;
}

function sum<Name extends string>(pages: Record<Name, number>[], name: Name): number {
  return pages.reduce((total, page) => total + page[name], 0);
}
