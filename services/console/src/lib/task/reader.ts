// Reads a task's events and steps incrementally.

import { client, type Schemas, unwrap } from "../api";
import {
  type Event,
  type Histories,
  isSettled,
  record,
  STOPS,
  type Step,
  stepsListedBy,
} from "./history";

/** The API's maximum page size. */
const PAGE = 200;

export interface Trace {
  task: Schemas["TaskView"];
  steps: Step[];
  histories: Histories;
}

interface StepPage {
  cursor: string | undefined;
  steps: Step[];
  next: string | undefined;
}

/** The changes since the steps were last read. */
interface Changes {
  steps: Set<string>;
  hasStopped: boolean;
}

export class TaskReader {
  readonly events: Event[] = [];
  readonly histories: Histories = new Map();
  private after: string | undefined;
  private pages: StepPage[] = [];
  private changes: Changes = { steps: new Set(), hasStopped: false };
  private readonly id: string;
  /** Events before this time are already reflected in the first read of the steps. */
  private readonly since: string;

  /** Requested at once, so that it arrives while the rest of the page loads. */
  private firstPage: Promise<StepPage | undefined> | undefined;

  constructor(task: Schemas["TaskView"]) {
    this.id = task.id;
    this.since = task.changed_at;
    this.firstPage = this.readPage(undefined).catch(() => undefined);
  }

  /** Reads the next page of events. */
  async readEvents(waitMs = 0, signal: AbortSignal | null = null) {
    const query = { limit: PAGE, wait_ms: waitMs, ...(this.after && { after: this.after }) };
    const params = { path: { id: this.id }, query };
    const call = client.GET("/v1/tasks/{id}/events", { params, signal });
    const page = (await unwrap(call)) as Schemas["EventPage"]; // not the stream of the same path
    signal?.throwIfAborted();
    this.after = page.next;
    for (const event of page.events) this.add(event);
    const count = page.events.length;
    return { count, isLast: count < PAGE, hasEnded: count < PAGE && page.ended === true };
  }

  private add(event: Event): void {
    this.events.push(event);
    record(this.histories, event);
    if (event.at < this.since) return;
    if (event.step) this.changes.steps.add(event.step);
    for (const id of stepsListedBy(event)) this.changes.steps.add(id);
    this.changes.hasStopped ||= STOPS.test(event.type);
  }

  /** Reads the pages that may have changed, and up to `newPagesMax` further ones. */
  async readSteps(newPagesMax = Infinity): Promise<{ steps: Step[]; more: boolean }> {
    const first = await this.firstPage;
    this.firstPage = undefined;
    if (first) {
      this.pages = [first];
      if (newPagesMax === 1) return { steps: first.steps, more: first.next !== undefined };
    }
    const { changes } = this;
    this.changes = { steps: new Set(), hasStopped: false };
    try {
      this.pages = await this.refreshed(changes, this.pages.length + newPagesMax);
    } catch (error) {
      for (const id of changes.steps) this.changes.steps.add(id);
      this.changes.hasStopped ||= changes.hasStopped;
      throw error;
    }
    const steps = this.pages.flatMap((page) => page.steps);
    return { steps, more: this.pages.at(-1)?.next !== undefined };
  }

  private async refreshed(changes: Changes, pagesMax: number): Promise<StepPage[]> {
    const known = new Set(this.pages.flatMap((page) => page.steps.map(({ id }) => id)));
    const hasNewSteps = [...changes.steps].some((id) => !known.has(id));
    // Claims and progress reports change a step without an event.
    const isStale = (step: Step) =>
      changes.steps.has(step.id) ||
      (!isSettled(step) && (changes.hasStopped || step.state !== "pending"));
    // New steps are listed last, but before `finally` steps.
    const canGrow = (page: StepPage) => !page.next || page.steps.some((step) => step.finally);
    const pages: StepPage[] = [];
    let cursor: string | undefined;
    do {
      const old = this.pages[pages.length];
      const isCurrent =
        old && old.cursor === cursor && !old.steps.some(isStale) && !(hasNewSteps && canGrow(old));
      const page = isCurrent ? old : await this.readPage(cursor);
      pages.push(page);
      cursor = page.next;
    } while (cursor && pages.length < pagesMax);
    return pages;
  }

  private async readPage(cursor: string | undefined): Promise<StepPage> {
    const params = { path: { id: this.id }, query: { limit: PAGE, ...(cursor && { cursor }) } };
    const page = await unwrap(client.GET("/v1/tasks/{id}/steps", { params }));
    return { cursor, steps: page.steps, next: page.next_cursor ?? undefined };
  }
}

export function readTask(id: string): Promise<Schemas["TaskView"]> {
  return unwrap(client.GET("/v1/tasks/{id}", { params: { path: { id } } }));
}

export function readStep(id: string, step: string): Promise<Step> {
  return unwrap(client.GET("/v1/tasks/{id}/steps/{step}", { params: { path: { id, step } } }));
}

/** Reads whole traces of other tasks. Repeated reads transfer only what has changed. */
export class TraceCache {
  private readonly readers = new Map<string, TaskReader>();

  async read(task: Schemas["TaskView"]): Promise<Trace> {
    const reader = this.readers.get(task.id) ?? new TaskReader(task);
    this.readers.set(task.id, reader);
    while (!(await reader.readEvents()).isLast);
    return { task, steps: (await reader.readSteps()).steps, histories: reader.histories };
  }
}
