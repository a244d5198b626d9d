// A pool that runs a task's callback from outside must not make its calls unrecorded.

import { AsyncResource } from "node:async_hooks";
import OpenAI from "openai";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { durableModel, durableTools } from "../../src/ai.js";
import { durableFetch } from "../../src/fetch.js";
import { type App, call, directly, sleep } from "../../src/index.js";
import { runTask } from "../../src/testing.js";
import { AgentRig, ask } from "./agent-rig.js";
import { inputSchema } from "./agents/parts.js";
import { scripted } from "./scripted-model.js";

const rig = new AgentRig();
const REFUSAL = "was called outside any task, in a process that runs tasks";

type Job = () => Promise<unknown>;

function pool(): (job: Job) => Promise<unknown> {
  const jobs: (() => void)[] = [];
  const pump = setInterval(() => jobs.shift()?.(), 5);
  onTestFinished(() => clearInterval(pump));
  return (job) => new Promise((resolve) => jobs.push(() => resolve(Promise.try(job))));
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

  test("is refused, also while its task waits for something else", async () => {
    const { app, effect, add, job } = await setUp();
    const task = await rig.start(() => Promise.all([add(job), sleep("1h")]), {}, app);
    await expect(task.result({ timeoutMs: 20_000 })).rejects.toThrow(REFUSAL);
    expect(effect).not.toHaveBeenCalled();
  });

  test("runs once if its callback is bound", async () => {
    const { app, effect, add, job } = await setUp();
    await rig.run(() => add(AsyncResource.bind(job)).then(() => sleep(1)), {}, app);
    expect(effect).toHaveBeenCalledOnce();
  });

  test("needs `directly` only while a worker runs tasks", async () => {
    const { app, effect, job } = await setUp();
    app.task("idle", () => null);
    await job();
    const stop = rig.serve(app);
    await expect(job()).rejects.toThrow(REFUSAL);
    await directly(job);
    await stop();
    await job();
    expect(effect).toHaveBeenCalledTimes(3);
  });
});

test("the test kit refuses it too", async () => {
  const [app, add] = [rig.app(), pool()];
  const send = app.step("send", () => "sent");
  await expect(runTask(app.task("job", () => add(send)))).rejects.toThrow(REFUSAL);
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
