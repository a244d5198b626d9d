// A program that never imports an adapter still cannot call a model in its task's own code.

import { generateText, streamText } from "ai";
import OpenAI from "openai";
import { describe, expect, test } from "vitest";
import { App, runStep } from "../../src/index.js";
import { runTask } from "../../src/testing.js";
import { AgentRig } from "./agent-rig.js";
import { scripted } from "./scripted-model.js";

const rig = new AgentRig();
const budget = { lease: { limits: { usd: 1 } } };

describe.each(["generate", "stream", "client"] as const)("%s", (mode) => {
  async function setUp() {
    const { model, url, requests } = await scripted(() => ({ text: "done" }));
    const settings = { model, prompt: "Hi", telemetry: { isEnabled: false } };
    const { completions } = new OpenAI({ baseURL: url, apiKey: "none" }).chat;
    const bodies = {
      generate: async () => (await generateText(settings)).text,
      stream: async () => streamText(settings).text,
      client: async () =>
        (await completions.create({ model: "test", messages: [] })).choices[0]?.message.content,
    };
    return { ask: bodies[mode], requests };
  }

  test("only a step can send the request", async () => {
    const { ask, requests } = await setUp();
    await expect(runTask(new App().task("agent", ask, budget))).rejects.toThrow("being durable");
    const inStep = new App().task("agent", () => runStep("ask", ask), budget);
    expect((await runTask(inStep)).output).toBe("done");
    expect(requests).toHaveLength(1);
  });

  test("a worker stops the task, with or without a budget", async () => {
    const { ask, requests } = await setUp();
    await expect(rig.run(ask, budget)).rejects.toThrow("without being durable");
    await expect(rig.run(ask)).rejects.toThrow("without being durable");
    expect(requests).toEqual([]);
  });
});
