// The model calls of an AI SDK agent: cost, retries, streaming and storage.

import { generateText, Output, streamText, tool } from "ai";
import { expect, test } from "vitest";
import { z } from "zod";
import { pack, unpack } from "../../src/ai/packing.js";
import { Prompt } from "../../src/ai/prompt.js";
import { durable, durableModel } from "../../src/ai.js";
import { copy } from "../../src/codec.js";
import { durableFetch } from "../../src/fetch.js";
import { publish, runStep, waitForSignal } from "../../src/index.js";
import { pricingOf } from "../../src/models/prices.js";
import { ReplayMismatch, replay, runTask } from "../../src/testing.js";
import { gate, until } from "../rig.js";
import { AgentRig, AT_ONCE, ask, IS_LONG, MODES } from "./agent-rig.js";
import { calling, PRICE, type Reply, scripted } from "./scripted-model.js";

const rig = new AgentRig();
const priced = { model: { price: PRICE } };
const budget = (usd: number) => ({ lease: { limits: { usd } } });
const tools = {
  read: tool({
    inputSchema: z.object({ page: z.number() }),
    execute: ({ page }) => `page ${page} `.padEnd(1000, "x"),
  }),
};
const reading = (page: number): Reply => ({ calls: [["read", { page }]] });

test.each(MODES)("%s records the listed price once, also after a replay", async (mode) => {
  const cached = { prompt_tokens_details: { cached_tokens: 400 } };
  const usage = { prompt_tokens: 1000, completion_tokens: 100, ...cached };
  const { model } = await scripted(() => ({ text: "Hi", usage }), "openai", "gpt-4o-2024-08-06");
  const body = () => ask(durable({ model }), mode).then(() => waitForSignal("end"));
  const task = await rig.start(body, budget(1));
  await rig.suspended(task.id, "signal.end-1");
  await task.signal("end");
  await rig.result(task);
  const spent = { usd: 0.003, tokens: 1100, input_tokens: 1000, output_tokens: 100 };
  expect(await rig.spent(task.id)).toMatchObject(spent);
});

test.each([
  ["gateway", "openai/gpt-4o", undefined, 0.0025],
  ["xai.chat", "grok-4", undefined, 0.003],
  ["local.chat", "gpt-4o", undefined, undefined],
  ["local.chat", "fast", "openai/gpt-4o", 0.0025],
  ["openai.chat", "gpt-4o", { input: 0, output: 0 }, 0],
])("the price of %s %s with the option %j", (provider, modelId, price, usd) => {
  expect(pricingOf({ provider, modelId } as never, price).usd({ input: 1000, output: 0 })).toBe(
    usd,
  );
});

test("an unknown price is an error under a dollar limit, before any request", async () => {
  const { model, requests } = await scripted(() => ({ text: "Hi" }));
  const task = await rig.start(() => ask(durable({ model })), budget(1));
  await expect(task.result()).rejects.toThrow("the price of scripted.chat/test is unknown");
  expect(requests).toEqual([]);
});

test("the short form of `cost` is the estimate of a model and of a tool", async () => {
  const { model } = await scripted(() => reading(1));
  const cost = { usd: 5 };
  for (const [step, options] of [
    ["model-1", { model: { price: PRICE, cost } }],
    ["read-1", { ...priced, tools: { read: { cost } } }],
  ] as const) {
    const body = () => ask(durable({ model, tools }, options));
    const task = rig.app().task("costly", body, budget(1));
    await expect(runTask(task)).rejects.toThrow(new RegExp(`${step}. cannot start: .* allows 1;`));
  }
});

test("a parent's dollar limit also needs a price", async () => {
  const { model } = await scripted(() => ({ text: "Hi" }));
  const app = rig.app();
  const child = app.task("unpriced", () => ask(durable({ model })));
  const task = await rig.start(() => child(), budget(1), app);
  await expect(task.result()).rejects.toThrow("is unknown");
});

test("without a limit, tokens are recorded and the reply is not capped", async () => {
  const { model, requests } = await scripted(() => ({ text: "Hi" }));
  const { task } = await rig.run(() => ask(durable({ model })));
  const meters = [];
  for await (const { data } of rig.client.events(task.id)) meters.push(Object(data).meters);
  expect(meters).toContainEqual({ tokens: 110e6, input_tokens: 100e6, output_tokens: 10e6 });
  expect(requests[0]?.max_tokens).toBeUndefined();
});

test.each(MODES)("%s without reported usage is not free under a limit", async (mode) => {
  const { model, requests } = await scripted(() => ({ text: "Hi", usage: null }));
  const { task } = await rig.run(() => ask(durable({ model }, priced), mode), budget(1));
  expect((await rig.spent(task.id)).usd).toBeGreaterThan(0.002);
  expect(requests[0]?.max_tokens).toBe(8192);
});

test("an agent stops before it exceeds its budget, and continues after a grant", async () => {
  const usage = { prompt_tokens: 100, completion_tokens: 5970 };
  const { model, requests } = await scripted(({ turn }) =>
    turn < 3 ? { ...reading(turn), usage } : { text: "done", usage },
  );
  const task = await rig.start(() => ask(durable({ model, tools }, priced)), budget(1));
  expect((await rig.held(task.id)).hold.reason).toBe("limit");
  expect(requests).toHaveLength(2);
  expect((await rig.spent(task.id)).usd).toBe(0.6);
  await rig.client.answer({ task: task.id }, "grant");
  expect(await rig.result(task)).toBe("done");
});

test("as many model calls run at once as the budget covers", async () => {
  const finish = gate();
  const { model, requests } = await scripted(() => finish.opened.then(() => ({ text: "Hi" })));
  const agent = durable({ model }, { model: { price: PRICE, retry: 1 } });
  const body = () => Promise.all(["a", "b", "c", "d"].map((it) => ask(agent, "generate", it)));
  const task = await rig.start(body, budget(1));
  await until(() => requests.length >= 2);
  const { open } = await rig.client.journal(task.id);
  const steps = await Promise.all(open.map((id) => rig.client.step(task.id, id)));
  expect(steps.filter(({ state }) => state === "running")).toHaveLength(2);
  finish.open();
  expect(await rig.result(task)).toHaveLength(4);
});

test("inside a step, a model reserves and charges that step", async () => {
  const { model, requests } = await scripted(() => ({ text: "Hi" }));
  const agent = durable({ model }, priced);
  const body = () => runStep("summarize", () => Promise.all([ask(agent), ask(agent, "stream")]));
  const { task } = await rig.run(body, budget(1));
  expect((await rig.client.step(task.id, "summarize-1")).cost_usd_micros).toBe(4000);
  const short = await rig.start(body, budget(0.1));
  expect((await rig.held(short.id)).hold.reason).toBe("limit");
  expect(requests).toHaveLength(2);
});

test("the input estimate builds on the provider's last count, and ignores file sizes", () => {
  const user = (text: string) => ({ role: "user", content: [{ type: "text", text }] });
  const prompt = (...messages: object[]) => new Prompt({ prompt: messages } as never);
  const [counts, long] = [new Map(), user("word ".repeat(10_000))];
  expect(prompt(long).tokens(counts)).toBeGreaterThan(50_000);
  prompt(long).count(counts, 10_000);
  expect(prompt(long, user("more")).tokens(counts)).toBeLessThan(10_100);
  expect(prompt(user("other"), long).tokens(counts)).toBeGreaterThan(50_000);
  const file = { type: "file", mediaType: "image/png", data: new Uint8Array(1 << 20) };
  const image = prompt({ role: "user", content: [file] });
  expect(image.tokens(counts)).toBeLessThan(21_000);
  expect(JSON.stringify(image.newMessages).length).toBeLessThan(200);
});

test.each(MODES)("%s: only the step retries, and failed requests cost nothing", async (mode) => {
  const { model, requests } = await scripted(() => ({ status: 500, text: "overloaded" }));
  const agent = durable({ model }, { model: { price: PRICE, retry: AT_ONCE } });
  const task = await rig.start(() => ask(agent, mode), budget(1));
  await expect(task.result()).rejects.toThrow("overloaded (status 500)");
  expect(requests).toHaveLength(3);
  expect((await task.status()).cost_usd_micros).toBe(0);
});

test.each([
  [429, { "retry-after": "3600" }],
  [429, { "retry-after-ms": "3600000" }],
  [503, { "retry-after": new Date(Date.now() + 3_600_000).toUTCString() }],
])("status %i with %j delays the retry", async (status, headers) => {
  const { model } = await scripted(() => ({ status, headers, text: "slow down" }));
  const task = await rig.start(() => ask(durable({ model })));
  await rig.suspended(task.id, "model-1");
  const { retry_at } = await rig.client.step(task.id, "model-1");
  expect(Date.parse(retry_at ?? "") - Date.now()).toBeGreaterThan(1_800_000);
});

test.each(MODES)("%s: a refused request blocks the task until a retry", async (mode) => {
  const { model, requests } = await scripted(({ turn }) => {
    if (turn === 0) return reading(1);
    return requests.length === 2 ? { status: 401, text: "bad key" } : { text: "done" };
  });
  const task = await rig.start(() => ask(durable({ model, tools }), mode));
  await expect(task.result()).rejects.toThrow("bad key");
  await rig.client.answer({ task: task.id, step: "main" }, "retry");
  expect(await rig.result(task)).toBe("done");
  expect(requests).toHaveLength(3);
});

test("a model that fails inside a tool retries the tool, but never its effect", async () => {
  const outer = await scripted(calling(["read", { page: 1 }]));
  const inner = await scripted(() => {
    const status = [500, 200, 429][inner.requests.length - 1];
    return { status: status ?? 200, text: "summary" };
  });
  const read = { ...tools.read, execute: () => ask(durable({ model: inner.model })) };
  const agent = { model: outer.model, tools: { read } };
  expect((await rig.run(() => ask(durable(agent)))).output).toBe("summary");
  const withEffect = durable(agent, { toolDefaults: { effect: "irreversible" } });
  const task = await rig.start(() => ask(withEffect));
  expect((await rig.held(task.id, "read-1")).hold.reason).toBe("uncertain_effect");
  expect(inner.requests).toHaveLength(3);
});

test("a tool's effect is uncertain if the budget then refuses its model call", async () => {
  const { model } = await scripted(calling(["read", { page: 1 }]));
  const costly = durable({ model }, { model: { price: { input: 0, output: 100 } } });
  let sent = 0;
  const read = { ...tools.read, execute: async () => `${++sent} ${await ask(costly)}` };
  const agent = durable(
    { model, tools: { read } },
    {
      model: { price: { input: 0, output: 0 } },
      toolDefaults: { effect: "irreversible", retry: AT_ONCE },
    },
  );
  const task = await rig.start(() => ask(agent), { lease: { limits: { usd: 0.001 } } });
  await rig.held(task.id);
  await rig.client.answer({ task: task.id }, "grant", { input: { usd: 100 } });
  await expect(task.result()).rejects.toMatchObject({ reason: "uncertain_effect" });
  expect(sent).toBe(1);
});

test("returning interrupts a model call that has lost a race", async () => {
  const { model, requests } = await scripted(() => gate().opened.then(() => ({})));
  const task = await rig.start(() =>
    Promise.race([ask(durable({ model })), waitForSignal("stop")]),
  );
  await until(() => requests.length > 0);
  await task.signal("stop", "stopped");
  expect(await rig.result(task)).toBe("stopped");
  const { entries } = await rig.client.journal(task.id);
  expect(entries.at(-1)).toMatchObject({ step: "model-1", status: "cancelled" });
});

test("cancelling the task aborts the request", async () => {
  const { model, requests } = await scripted(() => gate().opened.then(() => ({})));
  const task = await rig.start(() => ask(durable({ model })));
  await until(() => requests.length > 0);
  await task.cancel();
  expect((await rig.client.wait(task.id)).state).toBe("cancelled");
});

test("deltas reach the task's stream, and a retry is marked", async () => {
  const { model, requests } = await scripted(({ turn }) => {
    if (turn === 0) return { reasoning: "Hm", ...reading(1) };
    return requests.length === 2 ? { text: "Hel", isCut: true } : { text: ["Hi \ud83d", "\ude00"] };
  });
  const agent = durable({ model, tools }, { model: { retry: AT_ONCE } });
  const { task, output } = await rig.run(() => ask(agent, "stream"));
  expect(output).toBe("Hi 😀");
  expect(await rig.events(task)).toMatchObject([
    { step: "model-1", data: { type: "reasoning", text: "Hm" } },
    { step: "model-1", data: { type: "tool_call", name: "read" } },
    { step: "model-2", data: { type: "text", text: "Hel" } },
    { step: "model-2", type: "retry" },
    { step: "model-2", data: { type: "text", text: "Hi " } },
    { step: "model-2", data: { type: "text", text: "😀" } },
    { type: "end" },
  ]);
});

test("structured output and response metadata keep their types", async () => {
  const { model } = await scripted(() => ({ text: ['{"n"', ":1}"] }));
  const output = Output.object({ schema: z.object({ n: z.number() }) });
  const task = rig.app().task("structured", async () => {
    const result = streamText({ model: durableModel(model), output, prompt: "Hi" });
    return [(await result.output).n, (await result.response).timestamp.getTime()];
  });
  expect((await runTask(task)).output).toEqual([1, 1_700_000_000_000]);
});

test("a stored reply loses nothing", () => {
  const reply = {
    values: [new Date(5), new Uint8Array([1, 2]), new URL("https://example.com/a"), "\ud83d"],
    lookalikes: [{ $date: 5 }, { a: 1, $object: { $bytes: "AA==" } }, {}],
  };
  expect(unpack(copy(pack(reply), "reply"))).toEqual(reply);
});

const turns = IS_LONG ? 200 : 10;

test.each(MODES)(
  `%s: each of ${turns} turns stores the same amount`,
  { timeout: 600_000 },
  async (mode) => {
    const { model, requests } = await scripted(({ turn }) =>
      turn < turns ? reading(turn) : { text: "done" },
    );
    const agent = durable({ model, tools }, priced);
    const body = async () => [await ask(agent, mode), await waitForSignal("end")];
    const task = await rig.start(body, budget(2));
    await expect.poll(() => requests.length, { timeout: 500_000 }).toBe(turns + 1);
    await rig.suspended(task.id, "signal.end-1");
    await task.signal("end");
    await task.result({ timeoutMs: 500_000 }); // every turn is replayed
    expect(await rig.result(task)).toEqual(["done", null]);
    expect(requests).toHaveLength(turns + 1);
    const bytes = async (turn: number) =>
      JSON.stringify(await rig.client.step(task.id, `model-${turn}`)).length;
    expect(await bytes(turns)).toBeLessThan((await bytes(2)) + 100);
  },
);

test("instructions and models may change during a task, but not the conversation", async () => {
  const [old, next] = [await scripted(() => ({ text: "Hi" })), await scripted(() => ({}), "next")];
  const deploy = ({ model }: typeof old, system: string, prompt: string) =>
    rig.app().task("deployed", async () => {
      return (await generateText({ model: durableModel(model), system, prompt })).text;
    });
  const { journal } = await runTask(deploy(old, "Be brief", "Hello"));
  await replay(deploy(next, "Be kind", "Hello"), journal);
  await expect(replay(deploy(old, "Be brief", "Bye"), journal)).rejects.toThrow(ReplayMismatch);
  expect(next.requests).toEqual([]);
});

test.each(MODES)("%s is charged after a timeout, unless it never connected", async (mode) => {
  for (const name of ["HeadersTimeoutError", "ConnectTimeoutError"]) {
    const { model } = await scripted(() => ({ text: "Hi" }));
    const fail = () => Promise.reject(new TypeError("fetch failed", { cause: { name } }));
    Object.assign(model, { doGenerate: fail, doStream: fail });
    const options = { model: { price: PRICE, retry: 1, throwOnFailure: true } };
    const body = () => ask(durable({ model }, options), mode).catch(() => "failed");
    const { task } = await rig.run(body, { lease: { limits: { usd: 1 } } });
    expect((await task.status()).cost_usd_micros > 0).toBe(name === "HeadersTimeoutError");
  }
});

test("a tool that publishes stops the task", async () => {
  const { model } = await scripted(calling(["read", { page: 1 }]));
  const read = { ...tools.read, execute: () => publish("status", 1).then(String) };
  const task = await rig.start(() => ask(durable({ model, tools: { read } })));
  await expect(task.result()).rejects.toThrow("cannot be recorded");
});

test.each(["durableModel", "durableFetch"])(
  "%s makes five attempts by default",
  async (adapter) => {
    const { model, url, requests } = await scripted(() => ({ status: 500 }));
    const init = { method: "POST", body: JSON.stringify({ model: "gpt-4o", messages: [] }) };
    const task = rig.app().task("unavailable", async () => {
      if (adapter === "durableModel") await ask({ model: durableModel(model) });
      else await durableFetch()(`${url}/chat/completions`, init);
    });
    await expect(runTask(task)).rejects.toThrow();
    expect(requests).toHaveLength(5);
  },
);
