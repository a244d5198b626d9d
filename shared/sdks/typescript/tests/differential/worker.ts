// The process that runs the cases of the differential suite.

import { inspect } from "node:util";
import { runOutsideTask } from "../../src/functions/context.js";
import { Driver } from "../../src/functions/driver.js";
import type { JournalEntry } from "../../src/functions/protocol.js";
import { Timers } from "../../src/functions/timers.js";
import { App, type Worker } from "../../src/index.js";
import type { Pool } from "../../src/worker/pool.js";
import { type Case, type Cases, type Ending, type Job, type Report, taskName } from "./case.js";

const POLL_MS = 100;

export function work(cases: Cases): void {
  process.on("disconnect", () => process.kill(process.pid, "SIGKILL"));
  process.on("message", (job: Job | "flush") =>
    job === "flush" ? report({ type: "flushed" }) : run(cases, job),
  );
}

async function run(cases: Cases, { mode, server, urls, passed }: Job): Promise<void> {
  const app = new App({ url: server, build: "differential" });
  const bodies = [];
  for (const [name, url] of Object.entries(urls)) {
    const body = await observed(name, cases[name] as Case, { app, url, durable: mode !== "plain" });
    if (mode === "plain") bodies.push(body);
    else app.task(taskName(mode, cases, name), body);
  }
  if (mode === "plain") return void Promise.allSettled(bodies.map((body) => body()));
  const worker = app.worker({ concurrency: 256, graceMs: Infinity });
  if (mode === "killed") pauseAtBoundaries(worker, new Set(passed));
  await worker.run();
}

function report(message: Report): void {
  runOutsideTask(() => process.send?.(message));
}

async function observed(name: string, it: Case, env: { app: App; url: string; durable: boolean }) {
  let events: unknown[] = [];
  // Each run has its own provider.
  const show = (value: unknown) =>
    JSON.parse(JSON.stringify(typed(value)).replaceAll(new URL(env.url).host, "provider"));
  const end = (ending: Ending) => report({ type: "ended", name, ending: { ...ending, events } });
  const body = await it.build({
    ...env,
    effect: (...values) => report({ type: "effect", name, values: show(values) }),
    event: (...values) => void events.push(show(values)),
  });
  return async () => {
    events = [];
    try {
      end({ output: show(await body()) });
    } catch (error) {
      end({ error: show(error) });
      throw error;
    }
  };
}

/** Returns JSON that also shows the types. Fields that are `undefined` count as absent. */
function typed(value: unknown, parents: unknown[] = []): unknown {
  if (value === null || typeof value === "string" || typeof value === "boolean") return value;
  if (Number.isFinite(value)) return value;
  if (typeof value !== "object" || value instanceof Date) return `<${inspect(value)}>`;
  if (parents.includes(value)) return "<cycle>";
  const nested = (item: unknown) => typed(item, [...parents, value]);
  if (Array.isArray(value)) return value.map(nested);
  const name = value.constructor?.name ?? "Object";
  if (value instanceof Error) return { class: name, message: value.message };
  if (value instanceof URL) return { class: name, href: value.href };
  if (Symbol.iterator in value) return { class: name, items: nested([...(value as unknown[])]) };
  const entries = Object.entries(value).filter(([, field]) => field !== undefined);
  entries.sort(([one], [other]) => one.localeCompare(other));
  const fields = Object.fromEntries(entries.map(([key, field]) => [key, nested(field)]));
  return name === "Object" ? fields : { class: name, fields };
}

/**
 * Stops each function when a new result is stored, before its code receives it. Once no step is
 * running, asks to be killed.
 */
function pauseAtBoundaries(worker: Worker, passed: Set<string>): void {
  const paused = new Map<string, string>();
  const deliver = Reflect.get(Driver.prototype, "deliver");
  Reflect.set(Driver.prototype, "deliver", function (this: Driver, entry: JournalEntry) {
    const { task, step } = this.execution;
    const isKnown = passed.has(`${task}/${entry.step}`) || Timers.owns(entry.step);
    if (isKnown) return deliver.call(this, entry);
    paused.set(`${task}/${step}`, entry.step);
    return new Promise(() => {});
  });
  const pool: Pool = Reflect.get(worker, "pool");
  const timer = setInterval(() => {
    const boundaries = [...pool.attempts.values()].map(({ claim: { task, step }, holder }) => {
      return { task, step, holder, call: paused.get(`${task}/${step}`) ?? "" };
    });
    if (paused.size === 0 || boundaries.some(({ call }) => call === "")) return;
    // A claim that is still on its way would have to expire.
    if (pool.state === "working") worker.stop();
    if (pool.connection?.isDrained === false) return;
    clearInterval(timer);
    report({ type: "paused", boundaries });
  }, POLL_MS);
}
