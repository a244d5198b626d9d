// Runs the scenarios that all SDKs share, in the test kit unless they need an operator.

import { beforeAll, describe, expect, test } from "vitest";
import type { Schemas, TaskHandle } from "../src/index.js";
import { replay } from "../src/testing.js";
import { Rig, until } from "./rig.js";
import { check, checkKitRun } from "./scenario-checks.js";
import { IN_KIT, runInKit } from "./scenario-kit.js";
import { Interpreter, type Json, SCENARIOS } from "./scenarios.js";

describe("in the kit", () => {
  for (const it of IN_KIT) test(it.name, async () => checkKitRun(it.expect, await runInKit(it)));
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
