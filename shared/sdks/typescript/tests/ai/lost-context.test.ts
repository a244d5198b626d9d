// Calls without the context of a task: those of the host, and those that a pool makes for a task.

import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import OpenAI from "openai";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { durableModel, durableTools } from "../../src/ai.js";
import { durableFetch } from "../../src/fetch.js";
import { type App, call, sleep } from "../../src/index.js";
import { gate } from "../rig.js";
import { AgentRig, ask } from "./agent-rig.js";
import { inputSchema } from "./agents/parts.js";
import { scripted } from "./scripted-model.js";

const rig = new AgentRig();
const REFUSAL = "waits for a callback, so it would not be recorded";

type Job = () => Promise<unknown>;

function pool(): (job: Job) => Promise<unknown> {
  const jobs: (() => void)[] = [];
  const pump = setInterval(() => jobs.shift()?.(), 5);
  onTestFinished(() => clearInterval(pump));
  return (job) => new Promise((resolve) => jobs.push(() => resolve(Promise.try(job))));
}

/** Its loop runs outside any task, and a new job wakes it. */
function sleepingPool(): (job: Job) => Promise<unknown> {
  const jobs: Job[] = [];
  let wake = gate();
  void (async () => {
    for (; ; wake = gate()) {
      await wake.opened;
      for (const job of jobs) await job();
      jobs.length = 0;
    }
  })();
  return (job) =>
    new Promise((resolve) => {
      jobs.push(() => Promise.allSettled([resolve(Promise.try(job))]));
      wake.open();
    });
}

const JOBS: Record<string, (app: App, effect: () => string) => Promise<Job>> = {
  step: async (app, effect) => app.step("send", effect),
  async tool(_, execute) {
    const { send } = durableTools({ send: { inputSchema, execute } });
    return async () => Reflect.apply(send.execute, send, [{ n: 1 }, { toolCallId: "1" }]);
  },
  async model(_, effect) {
    const model = durableModel((await scripted(() => ({ text: effect() }))).model);
    return () => ask({ model });
  },
  async client(_, effect) {
    const { url } = await scripted(() => ({ text: effect() }));
    const client = new OpenAI({ baseURL: url, apiKey: "none", fetch: durableFetch() });
    const messages = [{ role: "user" as const, content: "Hi" }];
    return async () => (await client.chat.completions.create({ model: "gpt-4o", messages })).id;
  },
};

describe.each(Object.entries(JOBS))("a %s", (_, define) => {
  async function setUp() {
    const [app, effect] = [rig.app(), vi.fn(() => "sent")];
    return { app, effect, add: pool(), job: await define(app, effect) };
  }

  test("runs once if its callback is bound", async () => {
    const { app, effect, add, job } = await setUp();
    await rig.run(() => add(AsyncResource.bind(job)).then(() => sleep(1)), {}, app);
    expect(effect).toHaveBeenCalledOnce();
  });

  test("is refused in a pool that a task wakes, whatever else the task waits for", async () => {
    const [{ app, effect, job }, add] = [await setUp(), sleepingPool()];
    const task = await rig.start(() => Promise.all([sleep("1h"), add(job)]), {}, app);
    await expect(task.result({ timeoutMs: 20_000 })).rejects.toThrow("AsyncLocalStorage.bind(");
    expect(effect).not.toHaveBeenCalled();
    await rig.run(() => add(AsyncLocalStorage.bind(job)).then(() => sleep(1)));
    expect(effect).toHaveBeenCalledOnce();
  });

  test("passes through outside a task, also while a worker runs one", async () => {
    const { app, effect, job } = await setUp();
    const task = await rig.start(() => sleep("1h"), {}, app);
    await rig.suspended(task.id, "sleep-1");
    await job();
    expect(effect).toHaveBeenCalledOnce();
  });
});

test("a step is refused while a task waits for the callback that calls it", async () => {
  const [app, add, effect] = [rig.app(), pool(), vi.fn()];
  const send = app.step("send", effect);
  const task = await rig.start(() => add(send), {}, app);
  await expect(task.result({ timeoutMs: 20_000 })).rejects.toThrow(REFUSAL);
  expect(effect).not.toHaveBeenCalled();
});

test("a plain handler can call a step as a function", async () => {
  const app = rig.app();
  const send = app.step("send", () => "sent");
  const task = app.task("handled", () => call("plain"));
  const worker = app.worker().handler("plain", () => send());
  const running = worker.serve();
  onTestFinished(() => Promise.all([worker.stop(), running]).then(() => {}));
  await rig.online("plain");
  expect(await rig.result(task.start())).toBe("sent");
});
