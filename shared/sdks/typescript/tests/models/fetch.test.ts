// Budgets, failures and records of `durableFetch`.

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { Readable } from "node:stream";
import { createOpenAI } from "@ai-sdk/openai";
import Anthropic from "@anthropic-ai/sdk";
import { generateText, streamText } from "ai";
import OpenAI from "openai";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { durableModel } from "../../src/ai.js";
import { readEvents } from "../../src/fetch/events.js";
import { App, durableFetch, type FetchOptions } from "../../src/fetch.js";
import { type Attempt, LimitReached, runStep, TaskCancelled } from "../../src/index.js";
import { pricingOf } from "../../src/models/prices.js";
import { runHandler, runTask } from "../../src/testing.js";
import { thrown } from "../../src/worker/outcome.js";
import { AgentRig, AT_ONCE } from "../ai/agent-rig.js";
import { collect, gate, until } from "../rig.js";
import { PRICE, Provider, type Reply, type Script } from "./provider.js";
import type { Json } from "./wire-formats.js";

const rig = new AgentRig();
const VECTORS = JSON.parse(readFileSync("../vectors/models.json", "utf8"));
const APIS = ["chat", "responses", "messages"] as const;
const KEY = `sk-${randomUUID()}`;
/** A dollar buys 10,000 output tokens. */
const OUTPUT_ONLY = { price: { input: 0, output: 100 } };
const hello: Script = () => ({ text: ["Hel", "lo"] });
const limit = (usd: number) => ({ lease: { limits: { usd } } });

async function clients(script: Script, options: FetchOptions = { price: PRICE }) {
  const provider = await new Provider(script).start();
  onTestFinished(() => provider.close());
  const fetch = durableFetch({ retry: AT_ONCE, ...options });
  const settings = { baseURL: provider.url, apiKey: KEY, fetch };
  const [openai, anthropic] = [new OpenAI(settings), new Anthropic(settings)];
  const chat = { model: "gpt-5.2", messages: [{ role: "user", content: "Hi" }] };
  const send = async (api = "chat", more: Json = {}, options = {}): Promise<Json> => {
    if (api === "chat") return openai.chat.completions.create({ ...chat, ...more }, options);
    if (api === "responses") return openai.responses.create({ ...chat, input: "Hi", ...more });
    return anthropic.messages.create({ ...chat, max_tokens: 1000, ...more }, options);
  };
  const stream = async (api = "chat") => collect<Json>(await send(api, { stream: true }));
  return { requests: provider.requests, settings, openai, send, stream };
}

describe("prices", () => {
  const { code_execution: codeExecution, image_generation: imageGeneration } = VECTORS.fees;
  const fees = { codeExecution, imageGeneration };

  test.each<Json>(VECTORS.prices)("$name", async ({ api, response, usd }) => {
    const { send } = await clients(() => ({ raw: response }), { fees });
    const { cost } = await runHandler(() => send(api, { model: response.model }));
    expect(cost.usd).toBe(usd);
  });

  test("the longest reply of each model family", () => {
    for (const [modelId, tokens] of Object.entries(VECTORS.max_output_tokens)) {
      expect(pricingOf({ provider: "", modelId }, PRICE).maxOutputTokens ?? null).toBe(tokens);
    }
  });

  test.each([
    ["task", false],
    ["task", true],
    ["step", false],
    ["step", true],
  ])(
    "only a dollar limit needs an undeclared tool's fee (%s, stream: %s)",
    async (place, isStream) => {
      const items = [{ type: "image_generation_call" }];
      const { send, stream, requests } = await clients(() => ({ items }));
      const ask = async () => void (await (isStream ? stream : send)("responses"));
      const run = (options: object) => {
        const app = new App();
        const body = place === "step" ? app.step("draw", ask) : ask;
        return runTask(app.task("ask", () => body(), options));
      };
      await expect(run(limit(50))).rejects.toThrow("`fees` to { imageGeneration }");
      expect(requests).toHaveLength(1);
      expect((await run({ lease: { limits: { tokens: 1e6 } } })).logs).toEqual([]);
    },
  );

  test.each<Json>(VECTORS.paid_tools)("a dollar limit needs the fee of $type", async (tool) => {
    const { send, requests } = await clients(hello);
    const task = new App().task("ask", () => send("responses", { tools: [tool] }), limit(5));
    await expect(runTask(task)).rejects.toThrow("the fee of a hosted tool is unknown");
    expect(requests).toEqual([]);
  });

  test("a fast mode that is not listed has no price", async () => {
    const { send } = await clients(hello, {});
    const ask = () => send("messages", { model: "claude-haiku-4-5", speed: "fast" });
    await expect(runTask(new App().task("ask", ask, limit(5)))).rejects.toThrow("in fast mode");
  });

  test("invalid options throw at once", () => {
    expect(() => durableFetch({ price: "openai/homemade" })).toThrow("does not list");
    expect(() => durableFetch({ price: { ...PRICE, maxOutputTokens: 0 } })).toThrow("positive");
    expect(() => durableFetch({ fees: { codeExecution: -1 } })).toThrow("dollars per call");
  });
});

describe("streams", () => {
  test.each(APIS)("%s emits chunks and records its usage", async (api) => {
    const reply: Reply = { reasoning: "Hmm", text: ["Hel", "lo"], calls: [["find", {}]] };
    const { stream } = await clients(() => reply);
    const { chunks, cost } = await runHandler(() => stream(api));
    expect(cost).toEqual({ usd: 0.002, tokens: 110, input_tokens: 100, output_tokens: 10 });
    expect(chunks).toEqual([
      { type: "reasoning", text: "Hmm" },
      { type: "text", text: "Hel" },
      { type: "text", text: "lo" },
      { type: "tool_call", name: "find" },
    ]);
  });

  test.each(APIS)("%s is retried if it ends early", async (api) => {
    const { stream, requests } = await clients(({ index }) => ({ text: "A", isCut: index < 2 }));
    await expect(runHandler(() => stream(api))).rejects.toThrow("before its reply was complete");
    await runTask(new App().task("ask", () => stream(api)));
    expect(requests).toHaveLength(3);
  });

  test("usage is requested and hidden, but not outside Standfast", async () => {
    const { stream, requests } = await clients(hello);
    const { output } = await runHandler(() => stream());
    await stream();
    expect(output.map((it: Json) => it.choices.length)).toEqual([1, 1, 1, 1]);
    expect(requests.map((it) => it.stream_options)).toEqual([{ include_usage: true }, undefined]);
  });

  test("a step reads live, and pays for a stream that it leaves", async () => {
    const fetch = async (_: unknown, { signal }: RequestInit = {}) => {
      const start = (body: ReadableStreamDefaultController) => {
        body.enqueue(Buffer.from('data: {"choices":[{"delta":{"content":"Hello"}}]}\n\n'));
        signal?.addEventListener("abort", () => body.error(signal.reason));
      };
      return new Response(new ReadableStream({ start }));
    };
    const { send } = await clients(hello, { fetch });
    const request = { stream: true, model: "gpt-4o" };
    const first = async () => collect(await send("chat", request), () => true);
    expect((await runHandler(first, {}, { limits: { usd: 1 } })).cost.output_tokens).toBe(5);
  });

  test("events survive any division into packets", async () => {
    const events = ["data: é\r\n\r\n", ": ping\n\n", "event: a\ndata: 🙂\n\n", "data: rest"];
    const bytes = Buffer.from(events.join(""));
    for (let size = 1; size <= bytes.length; size++) {
      const packets = [...bytes.keys()].map((at) => bytes.subarray(at * size, (at + 1) * size));
      expect(await collect(readEvents(Readable.from(packets)))).toEqual(events);
    }
  });
});

describe("budgets", () => {
  test.each([
    ["chat", "gpt-5.2", { max_completion_tokens: 20_000 }],
    ["responses", "gpt-5.2", { max_output_tokens: 20_000 }],
    ["chat", "gpt-4o", {}],
    ["chat", "homemade", { max_tokens: 8192 }],
  ])("%s with %s gets %o", async (api, model, added) => {
    const { send, requests } = await clients(hello, OUTPUT_ONLY);
    await send(api, { model });
    await runTask(new App().task("ask", () => send(api, { model }), limit(2)));
    expect(requests[1]).toEqual({ ...requests[0], ...added });
  });

  test.each(["task", "step"])("a cut reply in a %s is sent again after a grant", async (place) => {
    const long = () => ({ text: ["Hel", "lo"], outputTokens: 30_000 });
    const { send, requests } = await clients(long, OUTPUT_ONLY);
    const endings = new Set();
    const ask = async () => {
      const stream = await send("chat", { stream: true });
      for await (const { choices } of stream) endings.add(choices[0].finish_reason);
    };
    const body = place === "task" ? ask : () => runStep("ask", ask, { retry: AT_ONCE });
    const task = await rig.start<unknown>(body, limit(2));
    await task.answer(await rig.held(task.id), "grant", { input: { usd: 100 } });
    await rig.result(task);
    expect([...endings]).toEqual([null, "stop"]);
    expect(requests.map((it) => it.max_completion_tokens)).toEqual([20_000, undefined]);
    expect((await rig.spent(task.id)).usd).toBe(5);
  });

  test("parallel calls of a step take turns with its budget", async () => {
    const { send, requests } = await clients(hello, OUTPUT_ONLY);
    await rig.run(() => runStep("all", () => Promise.all([send(), send(), send()])), limit(1));
    expect(requests.map((it) => it.max_completion_tokens)).toEqual([10_000, 9990, 9980]);
  });

  test("a step waits for budget that another step has reserved", async () => {
    const { send, requests } = await clients(hello, OUTPUT_ONLY);
    const options = { retry: 1, cost: { estimate: { usd: 0.001 } } };
    const ask = (name: string) => runStep(name, () => send(), options);
    await rig.run(() => Promise.all(["a", "b", "c"].map(ask)), limit(1));
    expect(requests).toHaveLength(3);
  });

  test.each(APIS)("%s throws LimitReached unwrapped, and sends nothing", async (api) => {
    const { send, stream, requests } = await clients(hello);
    for (const ask of [send, stream]) {
      const run = runHandler(() => ask(api), {}, { limits: { usd: 0.001 } });
      await expect(run).rejects.toBeInstanceOf(LimitReached);
    }
    expect(requests).toEqual([]);
  });

  test("a call that outlives its step costs its estimate", async () => {
    const never = () => new Promise<Reply>(() => {});
    const { send, requests } = await clients(({ index }) => (index ? {} : never()), OUTPUT_ONLY);
    const ask = () => send("chat", { max_tokens: 1000 }, { maxRetries: 0 });
    const { task } = await rig.run(
      () => runStep("r", () => Promise.race([ask(), ask()])),
      limit(1),
    );
    expect([requests.length, (await rig.spent(task.id)).usd]).toEqual([2, 0.101]);
  });

  test("a plain handler is metered", async () => {
    const { send } = await clients(hello);
    await rig.work({ plain: () => send() });
    const task = await rig.client.start("plain", {}, limit(100));
    await rig.result(task);
    expect((await rig.spent(task.id)).usd).toBe(0.002);
  });

  test("the AI SDK adapter counts nothing twice", async () => {
    const { settings } = await clients(hello);
    const model = durableModel(createOpenAI(settings)("gpt-4o"), { price: PRICE });
    const ask = async () => (await generateText({ model, prompt: "Hi" })).text;
    const { task } = await rig.run(async () => [await ask(), await runStep("ask", ask)], limit(9));
    expect((await rig.spent(task.id)).usd).toBe(0.004);
  });

  test("a background response is refused only under a budget", async () => {
    const { send, requests } = await clients(hello);
    const ask = () => send("responses", { background: true });
    await expect(runHandler(ask, {}, { limits: { usd: 9 } })).rejects.toThrow("addCost");
    await runHandler(ask);
    expect(requests).toHaveLength(1);
  });
});

describe("failures", () => {
  test.each<[Reply, object]>([
    [{ status: 400 }, { class: "permanent", error: { type: "BadRequestError" } }],
    [{ status: 429, fields: { code: "insufficient_quota" } }, { class: "permanent" }],
    [{ status: 429, headers: { "retry-after": "7" } }, { retry_after_ms: 7000 }],
    [{ status: 529 }, { class: "retryable" }],
  ])("%o fails a step with %o", async (reply, failure) => {
    const { send } = await clients(() => reply);
    for (const api of ["chat", "messages"]) {
      const run = runHandler(() => send(api, {}, { maxRetries: 0 }));
      expect(await run.catch(thrown)).toMatchObject(failure);
    }
  });

  test("only the step retries, and can then throw the client's error", async () => {
    const options = { throwOnFailure: true };
    const { send, requests } = await clients(() => ({ status: 500 }), options);
    const { output } = await rig.run(() => send().catch((error) => error.constructor.name));
    expect([output, requests.length]).toEqual(["InternalServerError", 3]);
  });

  test("an operator can retry a refused request, whose record has no secrets", async () => {
    const headers = { "set-cookie": KEY };
    const { send } = await clients(({ index }) =>
      index === 0 ? { status: 401, text: `wrong key ${KEY}`, headers } : { text: "Hello", headers },
    );
    const task = await rig.start(async () => (await send()).choices[0].message.content);
    const journal = async () => JSON.stringify(await rig.client.journal(task.id));
    const records = JSON.stringify(await rig.held(task.id)) + (await journal());
    expect(records).toContain("wrong key [omitted]");
    await rig.answer(task.id, "main", "retry");
    expect(await rig.result(task)).toBe("Hello");
    expect(records + (await journal())).not.toContain(KEY);
  });

  test.each(["chat", "messages"])("the timeout of %s does not run during a hold", async (api) => {
    const { send } = await clients(hello);
    const task = await rig.start(() => send(api), limit(0.001));
    await rig.suspended(task.id, "model-1");
    expect((await rig.client.journal(task.id)).open).toEqual(["model-1"]);
    await task.answer(await rig.held(task.id), "grant", { input: { usd: 100 } });
    await rig.result(task);
  });

  test("the client's timeout limits each attempt", async () => {
    const { send } = await clients(() => new Promise(() => {}), { throwOnFailure: true });
    const ask = () => send("chat", {}, { timeout: 20, maxRetries: 0 });
    const { task, output } = await rig.run(() => ask().catch((error) => error.constructor.name));
    expect([output, await rig.calls(task.id)]).toEqual(["APIConnectionTimeoutError", ["model-1"]]);
  });

  test("a signal cancels the step", async () => {
    const { send, requests } = await clients(() => new Promise(() => {}));
    const { output } = await rig.run(async () => {
      const controller = new AbortController();
      const name = send("chat", {}, { signal: controller.signal }).catch(
        (it) => it.constructor.name,
      );
      await runStep("wait", () => until(() => requests.length));
      controller.abort();
      return name;
    });
    expect([output, requests.length]).toEqual(["APIUserAbortError", 1]);
  });

  test.each(["chat", "messages"])("a cancelled task cleans up after %s", async (api) => {
    const { send, requests } = await clients(() => new Promise(() => {}));
    const [app, released] = [rig.app(), gate()];
    const release = app.step("release", released.open, { cleanup: true });
    const body = () => send(api).catch((error) => error instanceof TaskCancelled && release());
    const task = await rig.start(body, {}, app);
    await until(() => requests.length);
    await task.cancel();
    await released.opened;
    expect(requests).toHaveLength(1);
  });

  test("a Request without a client can be retried", async () => {
    const { settings, requests } = await clients(({ index }) => (index ? {} : { status: 503 }));
    const body = { model: "gpt-4o", input: "Hi" };
    const init = { method: "POST", body: JSON.stringify(body) };
    const ask = () => settings.fetch(new Request(`${settings.baseURL}/responses`, init));
    const { output } = await rig.run(async () => (await ask()).json());
    expect(output).toMatchObject({ status: "completed" });
    expect(requests).toEqual([body, body]);
  });
});

describe("a step that has sent its effect before a model call", () => {
  const CLIENTS = ["fetch", "fetch stream", "generateText", "streamText"] as const;

  async function asking(client: (typeof CLIENTS)[number], script = hello) {
    const { send, stream, settings } = await clients(script, OUTPUT_ONLY);
    const model = durableModel(createOpenAI({ ...settings, fetch }).chat("gpt-5.2"), OUTPUT_ONLY);
    const request = { model, prompt: "Hi" };
    return {
      fetch: send,
      "fetch stream": stream,
      generateText: () => generateText(request),
      streamText: () => streamText(request).text,
    }[client];
  }

  async function paying(pay: (attempt: Attempt) => Promise<void>) {
    const options = { effect: "irreversible", retry: AT_ONCE } as const;
    const task = await rig.start(() => runStep("pay", pay, options), limit(0.001));
    const held = await until(async () =>
      (await task.holds()).find((it) => it.hold.reason === "limit"),
    );
    await task.answer(held, "grant", { input: { usd: 100 } });
    return task;
  }

  test.each(CLIENTS)("%s: is uncertain if the budget refuses the call", async (client) => {
    const [ask, pay] = [await asking(client), vi.fn()];
    const task = await paying(async () => {
      pay();
      await ask();
    });
    await expect(task.result()).rejects.toMatchObject({ reason: "uncertain_effect" });
    expect(pay).toHaveBeenCalledOnce();
  });

  test("is uncertain if it rethrows the refusal itself", async () => {
    const [ask, pay] = [await asking("fetch"), vi.fn()];
    const task = await paying(async () => {
      pay();
      await ask().then(undefined, (error) => Promise.reject(error.cause));
    });
    await expect(task.result()).rejects.toMatchObject({ reason: "uncertain_effect" });
    expect(pay).toHaveBeenCalledOnce();
  });

  test("is uncertain if a step that it calls as a plain function is rate limited", async () => {
    const [ask, pay] = [await asking("generateText", () => ({ status: 429 })), vi.fn()];
    await rig.work({ payAndAsk: () => pay() ?? runStep("ask", async () => void (await ask())) });
    const task = rig.client.start("payAndAsk", {}, { effect: "irreversible", retry: AT_ONCE });
    await expect(task.result()).rejects.toMatchObject({ reason: "uncertain_effect" });
    expect(pay).toHaveBeenCalledOnce();
  });

  test("a refusal of its own reserve() still means that nothing was sent", async () => {
    const pay = vi.fn();
    await rig.result(await paying((attempt) => attempt.reserve({ usd: 1 }).then(pay)));
    expect(pay).toHaveBeenCalledOnce();
  });
});
