// A tool's changes to its context, through retries, rewinds and an operator's answers.

import { generateText, stepCountIs, type ToolSet } from "ai";
import { expect, test, vi } from "vitest";
import { annotationsOf, readResult, storeResult } from "../../src/ai/results.js";
import { type DurableOptions, durable } from "../../src/ai.js";
import { copy } from "../../src/codec.js";
import { Classes } from "../../src/functions/own-data/classes.js";
import { currentAttempt, waitForSignal } from "../../src/index.js";
import { crashAtEveryBoundary, replay, runTask } from "../../src/testing.js";
import type { Json } from "../models/wire-formats.js";
import { gate, until } from "../rig.js";
import { AgentRig, AT_ONCE } from "./agent-rig.js";
import { inputSchema } from "./agents/parts.js";
import { contextOf, withContext } from "./portable.js";
import { calling, scripted } from "./scripted-model.js";

const rig = new AgentRig();
type Execute = (input: { n: number }, options: Json) => unknown;

test("a result is plain JSON if it can be, and a correction of its JSON wins", () => {
  const classes = new Classes();
  const store = (value: unknown): Json => copy(storeResult(value, classes), "output");
  expect(store({ list: [1, "a", null] })).toEqual({ list: [1, "a", null] });
  const stored = store({ at: new Date(5), mean: NaN });
  stored.$value.mean = 3;
  expect(readResult(stored, classes)).toEqual({ at: new Date(5), mean: 3 });
  expect(() => store({ password: "hunter2", toJSON: () => "user" })).toThrow("registerCodec()");
});

/** Returns a function that runs an agent, whose model calls one tool with each number at once. */
async function agent(execute: Execute, numbers: number[], options?: DurableOptions<ToolSet>) {
  const script = calling(...numbers.map((n): [string, object] => ["work", { n }]));
  const { model, requests } = await scripted(async (it) => ({ ...(await script(it)), id: 1 }));
  const tools = { work: { inputSchema, execute } } as ToolSet;
  const settings = { ...durable({ model, tools }, options), stopWhen: stepCountIs(2) };
  const run = async (context = { price: 100 }) => {
    await generateText({ ...settings, ...withContext(context, tools), prompt: "Hi" });
    return context.price;
  };
  return { run, requests };
}

const discount: Execute = ({ n }, options) => {
  contextOf<Json>(options).price -= n;
  return "applied";
};

test("parallel changes count once after any crash", async () => {
  const { run } = await agent(discount, [1, 10]);
  expect((await crashAtEveryBoundary(rig.app().task("crash", () => run()))).output).toBe(89);
});

test("a retried attempt leaves no change", async () => {
  const flaky: Execute = (input, options) => {
    discount(input, options);
    if (currentAttempt().number === 1) throw new Error("down");
  };
  const { run } = await agent(flaky, [1, 10], { toolDefaults: { retry: AT_ONCE } });
  expect((await rig.run(() => run())).output).toBe(89);
});

test("tools that only read the context run in parallel", async () => {
  const second = gate();
  const meet: Execute = async ({ n }, { context, experimental_context }) => {
    await (n === 1 ? second.opened : second.open());
    return context?.price ?? experimental_context.price;
  };
  const { run, requests } = await agent(meet, [1, 2]);
  await rig.run(() => run());
  expect(requests[1]?.messages.at(-1)?.content).toBe("100");
});

test("a rewind keeps the change of an effect, and undo gets the bare result", async () => {
  const app = rig.app();
  const undone = vi.fn(({ result }: { result: unknown }) => result);
  const work = { effect: "irreversible", undo: app.step("restore", undone) } as const;
  const { run, requests } = await agent(discount, [20], { tools: { work } });
  const task = await rig.start(async () => waitForSignal(`at${await run()}`), {}, app);
  await rig.suspended(task.id, "signal.at80-1");
  const { entries } = await rig.client.journal(task.id);
  const edits = [{ at: ["(context)"], was: expect.any(String), set: [["price", 80]] }];
  expect(annotationsOf(entries[1]?.output)).toEqual({ changes: { edits } });
  await rig.rewind(task.id, { to: "model-1" });
  await until(() => requests.length === 4);
  await rig.suspended(task.id, "signal.at80-1");
  await task.cancel({ mode: "undo" });
  await rig.client.wait(task.id);
  expect(undone.mock.results).toEqual([{ type: "return", value: "applied" }]);
});

test("a corrected result keeps the tool's changes", async () => {
  const { run, requests } = await agent(discount, [20]);
  const task = await rig.start(async () => [await run(), await waitForSignal("end")]);
  await rig.suspended(task.id, "signal.end-1");
  await rig.rewind(task.id, { output: { step: "work-1", value: "corrected" } });
  await until(() => requests.length === 3);
  await task.signal("end");
  expect(await rig.result(task)).toEqual([80, null]);
  expect(requests[2]?.messages.at(-1)?.content).toBe("corrected");
});

test("a change that builds on a rewound parallel call stops the task", async () => {
  const { run, requests } = await agent(discount, [1, 10]);
  const task = await rig.start(async () => [await run(), await waitForSignal("end")]);
  await rig.suspended(task.id, "signal.end-1");
  await rig.rewind(task.id, { to: "work-1" });
  await expect(rig.result(task)).rejects.toThrow("rewind to before both");
  await rig.rewind(task.id, { to: "model-1" });
  await until(() => requests.length === 4);
  await task.signal("end");
  expect(await rig.result(task)).toEqual([89, null]);
});

test.each([
  ["happened", { edits: [{ at: ["(context)"], set: [["price", 80]] }] }, 80],
  ["respond", {}, 100],
])("after `%s`, the task stops until the changes are stated", async (answer, changes, price) => {
  const sent = vi.fn(() => Promise.reject(new Error("reset")));
  const failing: Execute = (input, options) => discount(input, options) && sent();
  const isEffect = answer === "happened";
  const work = isEffect
    ? ({ effect: "irreversible" } as const)
    : { retry: AT_ONCE, throwOnFailure: false };
  const { run, requests } = await agent(failing, [20], { tools: { work } });
  const task = await rig.start(() => run());
  await rig.answer(task.id, "work-1", answer, { [isEffect ? "receipt" : "input"]: "done" });
  expect(JSON.stringify(await rig.held(task.id, "main"))).toContain("(context) are unknown");
  expect(requests).toHaveLength(1);
  const attempts = sent.mock.calls.length;
  const value = { $value: "done", $typescript: { changes } };
  await rig.rewind(task.id, { output: { step: "work-1", value } });
  await until(() => requests.length === 2);
  expect(await rig.result(task)).toBe(price);
  expect(requests[1]?.messages.at(-1)?.content).toBe("done");
  expect(sent).toHaveBeenCalledTimes(attempts);
});

test("a tool that changes nothing, its fake and an older journal do not stop", async () => {
  const { run } = await agent(discount, [0]);
  const task = rig.app().task("unchanged", () => run());
  const { journal } = await runTask(task);
  const entries = journal.entries.map((it) =>
    it.step === "work-1" ? { ...it, hint: it.hint?.slice(1), output: "applied" } : it,
  );
  expect(await replay(task, { ...journal, entries })).toMatchObject({ output: 100 });
  expect((await runTask(task, undefined, { fakes: { work: () => "faked" } })).output).toBe(100);
});

test("fixing a tool whose change was lost does not continue without that change", async () => {
  const { model } = await scripted(calling(["work", { n: 1 }]));
  let isFixed = false;
  function withVariable() {
    let price = 100;
    const till = { lower: () => --price };
    return { execute: () => till.lower(), read: () => price };
  }
  function withField() {
    const state = { price: 100 };
    return { execute: () => --state.price, read: () => state.price };
  }
  const task = await rig.start(async () => {
    const { execute, read } = isFixed ? withField() : withVariable();
    const tools = { work: { inputSchema, execute } };
    await generateText({ ...durable({ model, tools }), prompt: "Lower it" });
    return read();
  });
  expect(JSON.stringify(await rig.held(task.id, "main"))).toContain("the variable `price`");
  isFixed = true;
  await rig.answer(task.id, "main", "retry");
  expect(JSON.stringify(await rig.held(task.id, "main"))).toContain("the variable `price`");
  await rig.rewind(task.id, { to: "work-1" });
  expect(await rig.result(task)).toBe(99);
});
