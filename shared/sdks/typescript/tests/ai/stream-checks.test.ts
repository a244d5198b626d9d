// A guardrail on a model's stream is awaited, runs in a step, or is refused.

import { Readable } from "node:stream";
import { smoothStream, stepCountIs, streamText, type ToolSet } from "ai";
import OpenAI from "openai";
import { describe, expect, test, vi } from "vitest";
import { durable } from "../../src/ai.js";
import { durableFetch } from "../../src/fetch.js";
import { App, runStep, sleep } from "../../src/index.js";
import { crashAtEveryBoundary, runTask } from "../../src/testing.js";
import { inputSchema, prompt } from "./agents/parts.js";
import { calling, scripted } from "./scripted-model.js";

const WORDS = 9;
/** The delta at which a reader starts its check. */
const CHECKED = 3;
const REFUSAL = "went past the end of a model's stream";
const text = Array.from({ length: WORDS }, () => "word ");

type Provider = Awaited<ReturnType<typeof scripted>>;
type Open = (provider: Provider, signal: AbortSignal) => Promise<AsyncIterable<unknown>>;

const fromAiSdk: Open = async ({ model }, abortSignal) =>
  streamText({ ...durable({ model }), prompt, abortSignal }).textStream;

async function fromClient({ url }: Provider, signal?: AbortSignal) {
  const client = new OpenAI({ baseURL: url, apiKey: "none", fetch: durableFetch() });
  const messages = [{ role: "user" as const, content: prompt }];
  return client.chat.completions.create({ model: "gpt-4o", messages, stream: true }, { signal });
}

async function twoSteps(): Promise<void> {
  await runStep("classify", () => 1);
  await runStep("judge", () => 1);
}

describe.each<[string, Open]>([
  ["the AI SDK", fromAiSdk],
  ["durableFetch", fromClient],
])("with %s", (_, open) => {
  /** Returns the number of deltas that the reader has seen before its check stopped it. */
  async function read(provider: Provider, check: () => Promise<unknown>, isAwaited = false) {
    const controller = new AbortController();
    let count = 0;
    const guard = () => check().then(() => controller.abort());
    for await (const _ of await open(provider, controller.signal)) {
      const guarding = ++count === CHECKED && guard();
      if (isAwaited) await guarding;
      if (controller.signal.aborted) break;
    }
    return count;
  }

  test("an awaited check stops the stream, also after a crash", async () => {
    const provider = await scripted(() => ({ text }));
    const task = new App().task("write", () => read(provider, twoSteps, true));
    expect((await crashAtEveryBoundary(task)).output).toBe(CHECKED);
  });

  test.each<[string, (app: App) => () => Promise<unknown>]>([
    ["steps", () => twoSteps],
    ["a sleep", () => () => sleep("1m")],
    ["a child task", (app) => app.task("judge", () => true)],
  ])("a check with %s in the background is refused before the next effect", async (_, checkOf) => {
    const [provider, app, sent] = [await scripted(() => ({ text })), new App(), vi.fn()];
    const [check, send] = [checkOf(app), app.step("send", sent)];
    const task = app.task("write", async () => send(await read(provider, check)));
    await expect(runTask(task)).rejects.toThrow(REFUSAL);
    expect(sent).not.toHaveBeenCalled();
  });

  test("a step can read the task's stream", async () => {
    const provider = await scripted(() => ({ text }));
    const task = new App().task("write", async () => {
      const deltas = await open(provider, new AbortController().signal);
      return runStep("count", async () => (await Readable.from(deltas).toArray()).length);
    });
    expect((await runTask(task)).output).toBeGreaterThanOrEqual(WORDS);
  });
});

test("a reader can wait between the deltas of an agent with tools", async () => {
  const { model } = await scripted(({ turn }) => ({
    text: text.slice(0, 3),
    calls: turn === 0 ? [["pay", { n: 1 }]] : [],
  }));
  const agent = durable({ model, tools: { pay: { inputSchema, execute: () => 1 } } as ToolSet });
  const task = new App().task("write", async () => {
    for (const experimental_transform of [[], [smoothStream()]]) {
      const run = streamText({
        ...agent,
        prompt,
        experimental_transform,
        stopWhen: stepCountIs(2),
      });
      for await (const _ of run.textStream) {
        await new Promise((resolve) => setTimeout(resolve, 1));
        await twoSteps();
        await sleep("1m");
      }
    }
  });
  await runTask(task);
});

test("a check that would abort the reply's tools is refused before they run", async () => {
  const { model } = await scripted(() => ({ text, calls: [["pay", { n: 1 }]] }));
  const execute = vi.fn();
  const agent = durable({ model, tools: { pay: { inputSchema, execute } } as ToolSet });
  const task = new App().task("write", async () => {
    const controller = new AbortController();
    let count = 0;
    const onChunk = () => {
      if (++count === WORDS) void twoSteps().then(() => controller.abort());
    };
    await streamText({ ...agent, prompt, onChunk, abortSignal: controller.signal }).consumeStream();
  });
  await expect(runTask(task)).rejects.toThrow(REFUSAL);
  expect(execute).not.toHaveBeenCalled();
});

test("the tools that a client's reader starts stay parallel", async () => {
  const provider = await scripted(calling(["first", {}], ["second", {}]));
  const task = new App().task("write", async () => {
    const tools: Promise<unknown>[] = [];
    let ended = 0;
    for await (const { choices } of await fromClient(provider)) {
      for (const { id } of choices[0]?.delta.tool_calls ?? []) {
        if (id) tools.push(runStep("tool", () => 1).then(() => ended++));
      }
    }
    return [ended, (await Promise.all(tools)).length];
  });
  expect((await runTask(task)).output).toEqual([0, 2]);
});

test("an abort just before a tool starts is not taken for a held approval", async () => {
  const { model } = await scripted(calling(["pay", { n: 1 }]));
  const task = new App().task("write", async () => {
    const controller = new AbortController();
    const agent = durable({ model, tools: { pay: { inputSchema, execute: () => 1 } } as ToolSet });
    const { signal: abortSignal } = controller;
    // The AI SDK announces a call, and a stream that nobody reads can stall before it runs.
    await agent.tools.pay?.onInputAvailable?.({
      input: {},
      toolCallId: "1",
      messages: [],
      abortSignal,
    });
    controller.abort();
    return "stopped";
  });
  expect((await runTask(task)).output).toBe("stopped");
});
