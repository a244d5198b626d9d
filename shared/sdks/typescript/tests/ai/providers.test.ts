// The official providers: streams that end early, replies that the budget cuts, and surcharges.

import { createAnthropic } from "@ai-sdk/anthropic";
import { createOpenAI } from "@ai-sdk/openai";
import { APICallError, generateText, RetryError, tool } from "ai";
import { expect, test } from "vitest";
import { z } from "zod";
import { durable } from "../../src/ai.js";
import { runStep, StepFailed } from "../../src/index.js";
import { runTask } from "../../src/testing.js";
import { calling } from "../models/provider.js";
import { AgentRig, AT_ONCE, ask, MODES } from "./agent-rig.js";
import { type Script, scripted } from "./scripted-model.js";

const rig = new AgentRig();
const DOLLARS = { lease: { limits: { usd: 5 } } };
const run = <T>(body: () => T) => runTask(rig.app().task("agent", body));

async function provided(script: Script) {
  const { url: baseURL, requests } = await scripted(script);
  const settings = { baseURL, apiKey: "secret-key" };
  const openai = createOpenAI(settings);
  const messages = createAnthropic(settings)("claude-haiku-4-5");
  return { requests, openai, chat: openai.chat("gpt-5"), responses: openai("gpt-5"), messages };
}

test.each(["chat", "responses", "messages"] as const)("a cut %s stream is retried", async (api) => {
  const models = await provided(({ index }) =>
    index ? { text: "whole" } : { text: "half", isCut: true },
  );
  expect((await run(() => ask(durable({ model: models[api] }), "stream"))).output).toBe("whole");
});

test.each(MODES)("%s never returns a reply that the budget has cut", async (mode) => {
  const { chat, requests } = await provided(() => ({ text: ["a", "b"], outputTokens: 30_000 }));
  const agent = durable({ model: chat }, { model: { retry: AT_ONCE } });
  const task = await rig.start(() => ask(agent, mode), { lease: { limits: { usd: 0.2 } } });
  expect((await rig.held(task.id)).hold.reason).toBe("limit");
  expect(requests[0]?.max_completion_tokens).toBeGreaterThan(19_000);
  expect(requests[0]).not.toHaveProperty("max_tokens");
  await rig.client.answer({ task: task.id }, "grant");
  expect(await rig.result(task)).toBe("ab");
});

test("the priority tier and hosted searches cost their listed price", async () => {
  const search = { type: "web_search_call", id: "s", status: "completed" };
  const items = [{ ...search, action: { type: "search", query: "news" } }];
  const { chat, responses, openai } = await provided(() => ({ text: "Hi", items }));
  const usd = async (agent: ReturnType<typeof durable>, serviceTier: string) => {
    const settings = { ...agent, prompt: "Hi", providerOptions: { openai: { serviceTier } } };
    return (await run(async () => (await generateText(settings)).text)).cost.usd;
  };
  expect(await usd(durable({ model: chat }), "priority")).toBeCloseTo(0.00045, 6);
  const tools = { find: openai.tools.webSearch() } as never;
  expect(await usd(durable({ model: responses, tools }), "auto")).toBeCloseTo(0.010225, 6);
});

test.each(MODES)("%s prices writes to a one-hour cache", async (mode) => {
  const cache_creation = { ephemeral_1h_input_tokens: 1000, ephemeral_5m_input_tokens: 0 };
  const usage = { cache_creation_input_tokens: 1000, cache_creation };
  const { messages: model } = await provided(() => ({ text: "Hi", usage }));
  expect((await run(() => ask(durable({ model }), mode))).cost.usd).toBeCloseTo(0.00215, 6);
});

test("a refusal is also a StepFailed, and has no cookie or request", async () => {
  const { chat: model } = await provided(() => ({ status: 400, headers: { "set-cookie": "s=1" } }));
  const attempt = () => ask(durable({ model })).catch((error) => error);
  const { output } = await run(async () => {
    const error = await attempt();
    expect(JSON.stringify(error)).not.toMatch(/cookie|secret-key|messages/);
    const inStep = await runStep("own", async () => APICallError.isInstance(await attempt()));
    return [error instanceof APICallError, error instanceof StepFailed && error.step, inStep];
  });
  expect(output).toEqual([true, "model-1", true]);
});

test("with throwOnFailure, exhausted retries are a RetryError", async () => {
  const { chat: model, requests } = await provided(() => ({ status: 503 }));
  const agent = durable({ model }, { model: { retry: 2, throwOnFailure: true } });
  const status = (error: unknown) =>
    RetryError.isInstance(error) && Object(error.lastError).statusCode;
  expect((await run(() => ask(agent).catch(status))).output).toBe(503);
  expect(requests).toHaveLength(2);
});

test("a hosted tool needs a fee, which is reserved and charged", async () => {
  const items = [{ type: "image_generation_call", id: "i", status: "completed", result: "AA==" }];
  const { responses: model, openai, requests } = await provided(() => ({ text: "Hi", items }));
  const tools = { draw: openai.tools.imageGeneration() } as never;
  const draw = (fees: object) => {
    const body = () => ask(durable({ model, tools }, { model: { fees } }));
    return runTask(rig.app().task("agent", body, DOLLARS));
  };
  await expect(draw({})).rejects.toThrow("`fees` to { imageGeneration }");
  await expect(draw({ imageGeneration: 6 })).rejects.toThrow("its lease allows 5;");
  expect(requests).toEqual([]);
  expect((await draw({ imageGeneration: 0.2 })).cost.usd).toBeCloseTo(0.200225, 6);
});

test.each(MODES)("%s: a dollar limit needs the fee of an undeclared tool", async (mode) => {
  const items = [{ type: "image_generation_call", id: "i", status: "completed", result: "AA==" }];
  const { responses: model, requests } = await provided(() => ({ text: "Hi", items }));
  const task = rig.app().task("agent", () => ask(durable({ model }), mode), DOLLARS);
  await expect(runTask(task)).rejects.toThrow("`fees` to { imageGeneration }");
  expect(requests).toHaveLength(1);
});

test.each(MODES)("%s: a sub-agent's unknown price is not passed to its parent", async (mode) => {
  const { chat, openai, requests } = await provided(calling(["research", {}]));
  const execute = () => ask(durable({ model: openai.chat("homemade") }), mode);
  const tools = { research: tool({ inputSchema: z.object({}), execute }) };
  const task = rig.app().task("agent", () => ask(durable({ model: chat, tools })), DOLLARS);
  await expect(runTask(task)).rejects.toThrow("the price of openai.chat/homemade is unknown");
  expect(requests).toHaveLength(1);
});

test("a reply keeps all headers except credentials", async () => {
  const kept = { "x-region": "eu", "x-ratelimit-limit-tokens": "9", "idempotency-key": "k" };
  const names = ["set-cookie", "x-api-key", "x-amz-security-token", "x-session-id", "x-proxy-key"];
  const secret = Object.fromEntries(names.map((name) => [name, "hunter2"]));
  const headers = { ...kept, ...secret, "x-echo": "Bearer hunter2hunter2hunter2" };
  const { chat: model } = await provided(() => ({ text: "Hi", headers }));
  const settings = { ...durable({ model }), prompt: "Hi" };
  const { output, journal } = await run(
    async () => (await generateText(settings)).response.headers,
  );
  expect(output).toMatchObject(kept);
  expect(JSON.stringify(journal)).not.toContain("hunter2");
});
