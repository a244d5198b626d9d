// The adapter against a real model server.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:net";
import { promisify } from "node:util";
import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { stepCountIs, streamText, tool } from "ai";
import { expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { durable } from "../../src/ai.js";
import { listen } from "../rig.js";
import { AgentRig } from "./agent-rig.js";
import { PRICE } from "./scripted-model.js";

const SCRIPT = "../../../tests/scripts/local-model";
const rig = new AgentRig();

async function startLlama(): Promise<string> {
  await promisify(execFile)(SCRIPT, { maxBuffer: Infinity });
  const probe = createServer();
  const address = await listen(probe);
  await once(probe.close(), "close");
  const server = spawn(SCRIPT, ["serve", address.split(":")[1] ?? ""], { stdio: "ignore" });
  const exited = once(server, "exit");
  onTestFinished(async () => {
    server.kill("SIGKILL");
    await exited;
  });
  const isReady = async () => (await fetch(`http://${address}/health`).catch(() => {}))?.ok;
  await vi.waitUntil(isReady, { timeout: 120_000, interval: 100 });
  return `http://${address}/v1`;
}

test("llama.cpp streams a tool call", { timeout: 1_800_000 }, async () => {
  const baseURL = await startLlama();
  const model = createOpenAICompatible({ name: "llama", baseURL, includeUsage: true })("smol");
  const execute = vi.fn(({ city }: { city: string }) => `Sunny in ${city}`);
  const get_weather = tool({
    description: "Get the weather in a city",
    inputSchema: z.object({ city: z.string() }),
    execute,
  });
  const agent = durable({ model, tools: { get_weather } }, { model: { price: PRICE } });
  const settings = { temperature: 0, maxOutputTokens: 64, stopWhen: stepCountIs(2) };
  const body = () =>
    streamText({ ...agent, ...settings, prompt: "What is the weather in Paris?" }).text;
  const task = await rig.start(body, { lease: { limits: { usd: 1 } } });
  await task.result();
  expect(execute.mock.calls[0]?.[0].city).toContain("Paris");
  expect((await rig.calls(task.id)).slice(0, 3)).toEqual(["model-1", "get_weather-1", "model-2"]);
  const data = { type: "tool_call", name: "get_weather" };
  expect(await rig.events(task)).toContainEqual(expect.objectContaining({ step: "model-1", data }));
  expect(await rig.client.logs(task.id, "model-1")).not.toContain("no usage");
  expect((await rig.spent(task.id)).usd).toBeGreaterThan(0);
});
