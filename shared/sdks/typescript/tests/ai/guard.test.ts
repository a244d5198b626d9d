// Mistakes and unsupported features stop the task, and the advice never reaches the model.

import { embed, generateText, streamText } from "ai";
import { describe, expect, test, vi } from "vitest";
import { delegate, durable, durableModel, durableTools } from "../../src/ai.js";
import { App } from "../../src/index.js";
import { runTask } from "../../src/testing.js";
import { ask, MODES } from "./agent-rig.js";
import { inputSchema, prompt } from "./agents/parts.js";
import { calling, scripted } from "./scripted-model.js";
import { AI_SDK_VERSION } from "./versions.js";

async function setUp() {
  const app = new App();
  const execute = vi.fn(() => "paid");
  const run = (body: () => unknown, options = {}) => runTask(app.task("agent", body), {}, options);
  const tools = { pay: { inputSchema, execute } };
  return { app, execute, run, tools, ...(await scripted(calling(["pay", { n: 1 }]))) };
}

describe.each(MODES)("%s", (mode) => {
  test("unwrapped tools stop the task before any request", async () => {
    const { run, model, tools, requests } = await setUp();
    const body = () => ask({ model: durableModel(model), tools }, mode);
    await expect(run(body)).rejects.toThrow("the tool pay is not durable");
    expect(requests).toEqual([]);
  });

  test.each([true, false])("an unwrapped model stops the task (tools: %s)", async (hasTools) => {
    const { run, model, tools, execute, requests } = await setUp();
    const body = () => ask({ model, tools: hasTools ? durableTools(tools) : {} }, mode);
    await expect(run(body)).rejects.toThrow("without being durable");
    expect([requests.length, execute.mock.calls.length]).toEqual([0, 0]);
  });
});

test("a tool that calls a step itself needs `durable: false`", async () => {
  const { app, run, model, execute } = await setUp();
  const step = app.step("pay", execute);
  const tools = { pay: { inputSchema, execute: () => step() } };
  await expect(run(() => ask({ model: durableModel(model), tools }))).rejects.toThrow(
    "`durable: false`",
  );
  const agent = durable({ model, tools }, { tools: { pay: { durable: false } } });
  expect((await runTask(app.task("declared", () => ask(agent)))).output).toBe("paid");
  expect(execute).toHaveBeenCalledOnce();
});

test.each(["called", "returned", "omitted", "caught", "in a step"] as const)(
  "`delegate` that is %s stops the task",
  async (mistake) => {
    const { app, run, model, execute, requests } = await setUp();
    const child = app.task("child", execute);
    const delegated = delegate(child);
    const mistakes = {
      called: () => delegate(child)({} as never),
      returned: () => delegated,
      omitted: () => child(),
      caught: async () => String((await Promise.allSettled([(async () => child())()]))[0].status),
      "in a step": delegate(app.step("outer", () => child())),
    };
    const tools = { pay: { inputSchema, execute: mistakes[mistake] as () => unknown } };
    const advice = /delegate\(task\)|cannot make durable calls/;
    await expect(run(() => ask(durable({ model, tools })))).rejects.toThrow(advice);
    expect([requests.length, execute.mock.calls.length]).toEqual([1, 0]);
  },
);

describe.runIf(AI_SDK_VERSION === 7)("AI SDK 7", () => {
  const held = { toolApproval: { pay: "user-approval" } };

  test.each([
    [generateText, true],
    [streamText, true],
    [generateText, false],
  ])("`toolApproval` beside `durable` stops the task (%#)", async (generate, isEnabled) => {
    const { run, model, tools, execute } = await setUp();
    const agent = { ...durable({ model, tools }), ...held, telemetry: { isEnabled }, prompt };
    const body = async () => (await generate(agent)).text;
    await expect(run(body)).rejects.toThrow("durable({ model, tools, toolApproval })");
    expect(execute).not.toHaveBeenCalled();
  });

  test("a streamed call that `toolApproval` holds can be rejected", async () => {
    const { run, model, tools, execute } = await setUp();
    const agent = { ...durable({ model, tools, ...held }), prompt };
    const body = async () => (await streamText(agent).content).at(-1)?.type;
    expect((await run(body, { approvals: { pay: { reject: "no" } } })).output).toBe("tool-error");
    expect(await body()).toBe("tool-approval-request");
    expect(execute).not.toHaveBeenCalled();
  });

  test.each(["firstChunkMs", "experimental_toolCallers", "ai.embed"] as const)(
    "%s is refused",
    async (feature) => {
      const { run, model, tools, execute, requests } = await setUp();
      const code = { ...tools.pay, experimental_toolCaller: { type: "local", bind: execute } };
      const agent = { ...durable({ model, tools: { ...tools, code } }), prompt };
      const callers = { experimental_toolCallers: { pay: ["code"] } };
      const embedder = { specificationVersion: "v4", doEmbed: execute } as never;
      const bodies = {
        firstChunkMs: () => streamText({ ...agent, timeout: { firstChunkMs: 9e6 } as never }).text,
        experimental_toolCallers: () => generateText({ ...agent, ...callers }),
        "ai.embed": () => embed({ model: embedder, value: prompt }),
      };
      await expect(run(bodies[feature])).rejects.toThrow(feature);
      expect([requests.length, execute.mock.calls.length]).toEqual([0, 0]);
    },
  );
});
