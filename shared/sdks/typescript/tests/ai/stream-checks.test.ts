// A guardrail reads a model's stream, and stops it from the background.

import { stat } from "node:fs/promises";
import { PassThrough, Readable } from "node:stream";
import { generateText, smoothStream, stepCountIs, streamText, type ToolSet } from "ai";
import OpenAI from "openai";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { durable } from "../../src/ai.js";
import { durableFetch } from "../../src/fetch.js";
import { activeTask } from "../../src/functions/context.js";
import { App, runStep, sleep, waitForSignal } from "../../src/index.js";
import { crashAtEveryBoundary, replay, runTask } from "../../src/testing.js";
import { inputSchema, prompt } from "./agents/parts.js";
import { calling, scripted } from "./scripted-model.js";

const WORDS = 200;
/** The delta at which a reader starts its check. */
const CHECKED = 30;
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

function warnings(): () => string {
  const warn = vi.spyOn(console, "warn");
  onTestFinished(() => warn.mockRestore());
  return () => warn.mock.calls.join();
}

describe.each<[string, Open]>([
  ["the AI SDK", fromAiSdk],
  ["durableFetch", fromClient],
  ["a Node stream", async (...args) => Readable.from(await fromClient(...args))],
])("with %s", (_, open) => {
  /** Returns the number of deltas that the reader has seen. */
  async function read(provider: Provider, check: () => Promise<unknown>, aborts = false) {
    const controller = new AbortController();
    let [count, isHarmful] = [0, false];
    const guard = async () => {
      await check();
      if (aborts) controller.abort();
      else isHarmful = true;
    };
    for await (const _ of await open(provider, controller.signal)) {
      if (isHarmful) break;
      if (++count === CHECKED) void guard();
    }
    return count;
  }

  test.each(["flag", "abort"])("a check's %s stops the stream, also after a crash", async (way) => {
    const [provider, warned] = [await scripted(() => ({ text })), warnings()];
    const task = new App().task("write", () => read(provider, twoSteps, way === "abort"));
    expect((await crashAtEveryBoundary(task)).output).toBe(CHECKED);
    expect(warned()).toBe("");
  });

  test("models check the stream of a child task", async () => {
    const [provider, app] = [await scripted(() => ({ text })), new App()];
    const judge = await scripted(() => ({ text: ["it is ", "harmful"] }));
    const child = app.task("child", async () => {
      const count = await read(provider, async () => {
        await read(judge, twoSteps);
        await generateText({ ...durable({ model: judge.model }), prompt });
      });
      await sleep("1m");
      return count;
    });
    expect((await crashAtEveryBoundary(app.task("parent", () => child()))).output).toBe(CHECKED);
  });

  test("the stream does not wait for other branches", async () => {
    const provider = await scripted(() => ({ text }));
    const task = new App().task("write", async () => {
      let [count, polls, isChecked] = [0, 0, false];
      const check = async () => {
        await twoSteps();
        isChecked = true;
      };
      const poll = async () => {
        for (; count === 0; polls += Number(isChecked)) await runStep("poll", () => 1);
      };
      const polling = poll();
      count = await read(provider, check);
      await polling;
      return [count, polls];
    });
    expect((await runTask(task)).output).toEqual([CHECKED, 1]);
  });

  test("continuous checks do not cost one call per delta", async () => {
    const provider = await scripted(() => ({ text }));
    const task = new App().task("write", async () => {
      let check: Promise<unknown> | undefined;
      let checks = 0;
      for await (const _ of await open(provider, new AbortController().signal)) {
        check ??= runStep("check", () => 1).then(() => {
          [check, checks] = [undefined, checks + 1];
        });
      }
      await check;
      return checks;
    });
    expect((await runTask(task)).output).toSatisfy((it: number) => it > 8 && it < WORDS / 4);
  });

  test.each<[string, () => Promise<unknown>]>([
    ["sleep-1", () => sleep("1m")],
    ["a timer", () => new Promise((resolve) => setTimeout(resolve, 60_000))],
  ])("the first run reports a check that waits for %s", async (subject, check) => {
    const [provider, warned] = [await scripted(() => ({ text })), warnings()];
    await runTask(new App().task("write", () => read(provider, check)));
    expect(warned()).toContain(`stream did not wait for ${subject}`);
  });

  test("the first run reports a check that begins after a timer", async () => {
    const [provider, warned] = [await scripted(() => ({ text })), warnings()];
    const task = new App().task("write", async () => {
      await read(provider, async () => {
        await new Promise((resolve) => setTimeout(resolve, 60_000));
        await twoSteps();
      });
      await sleep("1h");
    });
    await runTask(task);
    expect(warned()).toContain("stream did not wait for");
  });

  const sleepAfter = async (first: unknown) => {
    await first;
    await sleep("1m");
  };

  test.each<[string, () => unknown]>([
    ["waits for a signal", () => waitForSignal("verdict").then(() => {})],
    ["races for a signal", () => Promise.race([waitForSignal("verdict"), 1])],
    ["first awaits a value", () => sleepAfter(null)],
    ["first awaits a promise", () => sleepAfter(Promise.resolve()).catch(() => {})],
    ["first awaits a file", () => sleepAfter(stat("."))],
    ["is chained to I/O", () => stat(".").then(sleepAfter)],
    ["is one of several", () => Promise.all([sleepAfter(null), sleepAfter(null)])],
    ["waits for a callback", () => sleepAfter(new Promise(() => {}))],
    ["is a timer's callback", () => setTimeout(() => {}, 60_000)],
  ])("the first run reports a check that %s", async (_, start) => {
    const [provider, warned] = [await scripted(() => ({ text: text.slice(0, 9) })), warnings()];
    const task = new App().task("write", async () => {
      let count = 0;
      for await (const _ of await open(provider, new AbortController().signal)) {
        if (++count === 3) start();
      }
    });
    await runTask(task);
    expect(warned()).toContain("stream did not wait for");
  });

  test("concurrent readers with generators, helpers and watchdogs cause no warning", async () => {
    const [provider, warned] = [await scripted(() => ({ text: text.slice(0, 9) })), warnings()];
    async function* relay(deltas: AsyncIterable<unknown>) {
      for await (const delta of deltas) yield delta;
    }
    const consume = async (deltas: AsyncIterable<unknown>) => {
      let watchdog: NodeJS.Timeout | undefined;
      for await (const _ of relay(deltas)) {
        clearTimeout(watchdog);
        watchdog = setTimeout(() => {}, 3_600_000);
        await Promise.allSettled([sleepAfter(null).finally(() => {}), twoSteps()]);
      }
      clearTimeout(watchdog);
    };
    const task = new App().task("write", async () => {
      const write = () => open(provider, new AbortController().signal).then(consume);
      await Promise.all([write(), write()]);
    });
    await runTask(task);
    expect(warned()).toBe("");
  });

  test("a reader can feed a running step", async () => {
    const provider = await scripted(() => ({ text }));
    const task = new App().task("write", async () => {
      const words = new PassThrough({ objectMode: true });
      let speaking: Promise<number> | undefined;
      for await (const word of await open(provider, new AbortController().signal)) {
        speaking ??= runStep("speak", async () => (await words.toArray()).length);
        words.write(word);
      }
      words.end();
      return speaking;
    });
    expect((await runTask(task)).output).toBeGreaterThanOrEqual(WORDS);
  });

  test("a task fails if it drops a check in a child task", async () => {
    const [provider, app] = [await scripted(() => ({ text })), new App()];
    const judge = app.task("judge", () => true);
    const task = app.task("write", () => read(provider, () => judge()));
    await expect(runTask(task)).rejects.toThrow("without awaiting judge-1");
  });

  test("a step can read the task's stream", async () => {
    const provider = await scripted(() => ({ text }));
    const task = new App().task("write", async () => {
      const deltas = await open(provider, new AbortController().signal);
      return runStep("count", async () => (await Readable.from(deltas).toArray()).length);
    });
    expect((await runTask(task)).output).toBeGreaterThanOrEqual(WORDS);
  });

  test("a journal of version 2 replays without pacing", async () => {
    const provider = await scripted(() => ({ text }));
    const write = () => read(provider, () => runStep("judge", () => 1));
    const released = new App().task("write", () => {
      Object.assign(activeTask()?.execution ?? {}, { runtime: 2 });
      return write();
    });
    const { journal, output } = await runTask(released);
    expect(output).toBeGreaterThanOrEqual(WORDS);
    const replayed = await replay(new App().task("write", write), { ...journal, runtime: 2 });
    expect(replayed).toMatchObject({ output });
  });
});

test("a reader's own waits and an agent's tools cause no warning", async () => {
  const { model } = await scripted(({ turn }) => ({
    text: text.slice(0, 3),
    calls: turn === 0 ? [["pay", { n: 1 }]] : [],
  }));
  const warned = warnings();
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
  expect(warned()).toBe("");
});

test("an abort keeps the reply's tools from running", async () => {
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
  await crashAtEveryBoundary(task);
  expect(execute).not.toHaveBeenCalled();
});

test("the tools that a client's reader starts stay parallel", async () => {
  const provider = await scripted(calling(["first", {}], ["second", {}]));
  const warned = warnings();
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
  expect(warned()).toBe("");
});

test("the first run reports a check that starts at an agent's tool call", async () => {
  const [{ model }, warned] = [await scripted(calling(["pay", { n: 1 }])), warnings()];
  const agent = durable({ model, tools: { pay: { inputSchema, execute: () => 1 } } as ToolSet });
  const task = new App().task("write", async () => {
    let check: Promise<void> | undefined;
    for await (const { type } of streamText({ ...agent, prompt }).fullStream) {
      if (type === "tool-call") check = twoSteps();
    }
    await check;
  });
  await runTask(task);
  expect(warned()).toMatch(/did not wait for twoSteps in .*stream-checks/);
});

test("the first run reports a check that starts among a client's tool calls", async () => {
  const [provider, warned] = [await scripted(calling(["first", {}], ["second", {}])), warnings()];
  const task = new App().task("write", async () => {
    for await (const { choices } of await fromClient(provider)) {
      if (choices[0]?.delta.tool_calls?.[0]?.id) void twoSteps();
    }
    await sleep("1m");
  });
  await runTask(task);
  expect(warned()).toContain("stream did not wait for");
});

test("a step that waits for the end of the stream that waits for it is reported", async () => {
  const [provider, warned] = [await scripted(() => ({ text })), warnings()];
  let end = () => {};
  const ended = new Promise<void>((resolve) => {
    end = resolve;
  });
  vi.mocked(console.warn).mockImplementation(end);
  const task = new App().task("write", async () => {
    let saving: Promise<unknown> | undefined;
    for await (const _ of await fromClient(provider)) saving ??= runStep("save", () => ended);
    end();
    await saving;
  });
  await runTask(task);
  expect(warned()).toContain("still waiting for save-1");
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

test.each(["flag", "guard", "abort"] as const)(
  "an awaited check with a late %s is reported",
  async (way) => {
    const [provider, warned] = [await scripted(calling(["first", {}], ["second", {}])), warnings()];
    async function flag() {
      let check: Promise<void> | undefined;
      let isHarmful = false;
      for await (const { choices } of await fromClient(provider)) {
        if (isHarmful) break;
        if (!choices[0]?.delta.tool_calls) continue;
        check ??= twoSteps().then(() => {
          isHarmful = true;
        });
      }
      await check;
    }
    async function guard() {
      const state = { isHarmful: false, started: 0 };
      let check: Promise<unknown> | undefined;
      for await (const { choices } of await fromClient(provider)) {
        if (!choices[0]?.delta.tool_calls) continue;
        if (!state.isHarmful) state.started++;
        check ??= twoSteps().then(() => Object.assign(state, { isHarmful: true }));
      }
      await check;
    }
    async function abort() {
      let check: Promise<void> | undefined;
      const controller = new AbortController();
      for await (const { choices } of await fromClient(provider, controller.signal)) {
        if (choices[0]?.delta.tool_calls) check ??= twoSteps().then(() => controller.abort());
      }
      await check;
    }
    await runTask(new App().task("write", { flag, guard, abort }[way]));
    expect(warned()).toContain("stream did not wait for");
  },
);
