// Runs a shared scenario in the test kit. It needs no test runner, so Bun and Deno can load it.

import { after, crashAtEveryBoundary, replay, runTask, TaskStuck } from "../src/testing.js";
import { HANGING, Interpreter, type Json, SCENARIOS } from "./scenarios.js";

export const IN_KIT = SCENARIOS.filter((it) => !it.server_only);
/** Bun and Deno refuse closures. */
export const PORTABLE = IN_KIT.filter((it) => !JSON.stringify(it.do).includes('"closure":'));

/** A crash test reruns the task twice for each call. */
const CRASHED_CALLS_MAX = 20;

/** Returns what happened. Throws if a crash changes that. */
export async function runInKit(scenario: Json, { crashes = true } = {}): Promise<Json> {
  const { options = {}, events = [] } = scenario;
  const code = new Interpreter();
  const [task, input] = [code.define(scenario.task, options), { program: scenario.do }];
  const run = await runTask(task, input, script(events)).catch((error) => {
    if (error instanceof TaskStuck) return error;
    throw error;
  });
  const ran = [...code.ran];
  if (run instanceof TaskStuck) return { ran, stuck: run.message };
  const { status, output, cleanupErrors, journal, cost } = run;
  const { entries } = journal;
  const replayed = status === "completed" && (await replay(task, journal));
  if (crashes && entries.length <= CRASHED_CALLS_MAX)
    await crashAtEveryBoundary(task, input, script(events));
  return {
    ran,
    replayed,
    outcome: { status, output, cleanupErrors, entries, cost: cost.usd ?? 0 },
  };
}

function script(events: Json[]): Json {
  // Slow fakes are stopped without taking real time.
  const fakes = Object.fromEntries(HANGING.map((name) => [name, after("1d", () => null)]));
  const all: Json = { approvals: {}, signals: {}, inputs: [], fakes, check: false };
  const add = (table: Json, key: string, item: unknown) => {
    table[key] = [...(table[key] ?? []), item];
  };
  let minutes = 0;
  for (const { approve, modify, reject, respond, signal, cancel, value, ...rest } of events) {
    if (rest.when || rest.after) minutes++;
    if (approve) add(all.approvals, approve, "approve");
    if (modify) add(all.approvals, modify, { modify: { value, padded: false, padding: "" } });
    if (reject) add(all.approvals, reject, { reject: value });
    if (respond) add(all, "inputs", value);
    if (signal) add(all.signals, signal, after(`${minutes}m`, value));
    if (cancel) all.cancel = { after: `${minutes}m`, mode: cancel };
  }
  return all;
}
