// Runs the scenarios that all SDKs share, in the test kit unless they need an operator.

import { beforeAll, describe, expect, test } from "vitest";
import type { Schemas, TaskHandle } from "../src/index.js";
import { after, crashAtEveryBoundary, replay, runTask, TaskStuck } from "../src/testing.js";
import { Rig, until } from "./rig.js";
import { FILE, HANGING, Interpreter, type Json } from "./scenarios.js";

const SCENARIOS = FILE.scenarios.map((it, number): Json => ({ ...it, task: `scenario${number}` }));
/** A crash test reruns the task twice for each call. */
const CRASHED_CALLS_MAX = 20;

/** Compares what is known of an outcome. */
function check({ refused = "^$", ...expected }: Json, ran: string[], outcome: Json = {}): void {
  const { entries = [], cleanupErrors = [] } = outcome;
  const counts: Record<string, number> = {};
  for (const item of ran) counts[item] = (counts[item] ?? 0) + 1;
  const journal = Object.fromEntries(entries.map((it: Json) => [it.step, it.status]));
  const found: Json = { ...outcome, journal };
  const known = Object.entries({ status: "completed", ...expected }).filter(([it]) => it in found);
  expect(found).toMatchObject(Object.fromEntries(known));
  if (expected.ran) expect(Array.isArray(expected.ran) ? ran : counts).toEqual(expected.ran);
  expect(cleanupErrors.join("")).toMatch(new RegExp(refused));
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

describe("in the kit", () => {
  for (const scenario of SCENARIOS.filter((it) => !it.server_only)) {
    const { name, options = {}, events = [], expect: expected } = scenario;
    test(name, async () => {
      const code = new Interpreter();
      const [task, input] = [code.define(scenario.task, options), { program: scenario.do }];
      const running = runTask(task, input, script(events));
      if (expected.hold) {
        await expect(running).rejects.toThrow(TaskStuck);
        await expect(running).rejects.toThrow(`(${expected.hold})`);
        return check(expected, code.ran);
      }
      const { journal, cost, ...run } = await running;
      check(expected, code.ran, { ...run, entries: journal.entries, cost: cost.usd ?? 0 });
      const { status, output } = run;
      if (status === "completed") expect(await replay(task, journal)).toEqual({ status, output });
      if (journal.entries.length > CRASHED_CALLS_MAX) return;
      await crashAtEveryBoundary(task, input, script(events));
    });
  }
});

describe("on a server", () => {
  const rig = new Rig();
  const code = new Interpreter();
  let handle: TaskHandle<unknown>;

  beforeAll(async () => {
    await rig.server.serve(code.app, {
      queues: ["default"],
      concurrency: 1,
      cache: { functions: 0 },
    });
    await rig.server.serve(code.app, { queues: ["cached"], concurrency: 1 });
  });

  async function status(): Promise<Schemas["TaskResult"]> {
    const url = `${rig.server.url}/v1/tasks/${handle.id}/result?follow=true`;
    const headers = { authorization: `Bearer ${rig.server.token}` };
    return (await (await fetch(url, { headers })).json()) as Schemas["TaskResult"];
  }

  function held(matches: (hold: Json) => boolean): Promise<Schemas["InboxItem"]> {
    return until(async () => {
      for await (const item of rig.client.inbox()) {
        if (code.tasks.has(item.task) && matches(item.hold)) return item;
      }
    });
  }

  /** Returns the open calls, unless a function is running or starting its continuation. */
  async function callsAtRest(): Promise<string[]> {
    const calls: string[] = [];
    for (const task of code.tasks) {
      calls.push(...(await rig.client.journal(task)).open);
      if (["ready", "running"].includes((await rig.client.step(task, "main")).state)) return [];
    }
    return calls.some((call) => call.startsWith("scenario")) ? [] : calls;
  }

  async function apply(event: Json): Promise<unknown> {
    const { client } = rig;
    const { when, after, value, key, step, hold } = event;
    const [[kind, subject]] = Object.entries(event) as [[string, Json[string]]];
    if (["completed", "blocked"].includes(when)) {
      await until(async () => (await status()).status === when);
    } else if (kind === "resume") {
      // The function waits in its queue, because only it can run the call.
      await until(async () => (await client.journal(handle.id)).open.includes(when));
      await until(async () => (await client.step(handle.id, "main")).state !== "running");
    } else if (when) await until(async () => (await callsAtRest()).includes(when));
    if (after) await until(() => code.ran.includes(after) || code.hanging.has(after));
    switch (kind) {
      case "approve":
      case "modify":
      case "reject":
      case "respond": {
        const { task, question } = await held((it) => it.step === subject);
        const input = kind === "modify" ? { value, padded: false, padding: "" } : value;
        const fields = kind === "reject" ? { note: value } : { input };
        const digest = question?.digest ?? null;
        return client.answer({ task, step: subject }, kind, { digest, ...fields });
      }
      case "answer": {
        const { task } = await held((it) => it.reason === hold);
        return client.answer({ task, step }, subject);
      }
      case "signal": {
        const child = event.child && [...code.tasks].find((id) => id !== handle.id);
        return (child ? client.task(child) : handle).signal(subject, value, { key });
      }
      case "cancel":
        return handle.cancel({ mode: subject });
      case "resume":
        return handle.resume();
      case "rewind": {
        const { digest } = await client.rewindPlan(handle.id, subject);
        return client.rewind(handle.id, { ...subject, digest });
      }
      case "fork":
        handle = client.task(await client.fork(handle.id, { from: subject }));
        return;
      case "deploy":
        code.version = subject;
        return;
      default:
        throw new Error(`unknown event ${kind}`);
    }
  }

  for (const scenario of SCENARIOS.filter((it) => it.server_only)) {
    const { name, options, cached, events = [], expect: expected } = scenario;
    const task = code.define(scenario.task, { ...options, ...(cached && { queue: "cached" }) });
    test(name, async () => {
      const { client } = rig;
      Object.assign(code, { ran: [], version: 0, tasks: new Set() });
      handle = await task.start({ program: scenario.do });
      code.tasks.add(handle.id);
      for (const event of events) await apply(event);
      if (expected.hold) {
        await held((it) => it.reason === expected.hold);
        return check(expected, code.ran);
      }
      const result = await until(async () => {
        const found = await status();
        return found.status !== "pending" && code.hanging.size === 0 && found;
      });
      const journal = await client.journal(result.task);
      const cleanups = [...code.tasks].map((id) => client.step(id, "main~cleanup-1"));
      const cleanupErrors = (await Promise.allSettled(cleanups)).map((it) =>
        "value" in it && it.value.state === "failed" ? it.value.failure?.message : "",
      );
      const cost = (await client.get(result.task)).cost_usd_micros / 1e6;
      check(expected, code.ran, { ...result, entries: journal.entries, cost, cleanupErrors });
      expect(await client.verify(result.task)).toMatchObject({ ok: true });
      if (result.status !== "completed") return;
      expect(await replay(task, journal)).toEqual({ status: "completed", output: result.output });
    });
  }
});
