// The recording of a tool's changes: what is stored, what is refused, and what a failure leaves.

import { EventEmitter } from "node:events";
import { generateText, stepCountIs, type ToolSet } from "ai";
import { expect, test, vi } from "vitest";
import { annotationsOf, readResult, storeResult } from "../../src/ai/results.js";
import { Access } from "../../src/ai/state/access.js";
import { type Changes, ToolState } from "../../src/ai/state/changes.js";
import { Classes } from "../../src/ai/state/classes.js";
import { type DurableOptions, durable, unrecorded } from "../../src/ai.js";
import { copy } from "../../src/codec.js";
import { currentAttempt, waitForSignal } from "../../src/index.js";
import { crashAtEveryBoundary, replay, runTask } from "../../src/testing.js";
import type { Json } from "../models/wire-formats.js";
import { gate, until } from "../rig.js";
import { AgentRig, AT_ONCE, ask } from "./agent-rig.js";
import { inputSchema } from "./agents/parts.js";
import { contextOf, withContext } from "./portable.js";
import { calling, scripted } from "./scripted-model.js";

const rig = new AgentRig();
type Change = (context: Json) => unknown;
type Execute = (input: { n: number }, options: Json) => unknown;

class Pool {
  queries = 0;
  async query(): Promise<number> {
    return ++this.queries;
  }
}

class Counter {
  #count = 0;
  next(): number {
    return ++this.#count;
  }
}

function stateOf(context: object, task = "one"): ToolState {
  const execute: Execute = (_, options) => options.context.price++;
  const execution = { task, onDiscard: vi.fn(), warn: vi.fn() };
  return new ToolState(
    "t",
    { execute, context, task: undefined },
    new Classes(),
    execution as never,
  );
}

function record(context: object, change: Change, task?: string): Changes {
  const end = stateOf(context, task).begin();
  change(context);
  return copy(end() ?? {}, "changes");
}

const sample = () => ({
  price: 100,
  items: Array.from({ length: 500 }, (_, id) => ({ id })),
  notes: "note ".repeat(500),
  seen: new Map<unknown, unknown>([
    ["a", 1],
    [{ key: 1 }, { n: 2 }],
  ]),
  at: new Date(5),
  bytes: Buffer.from("abc"),
});

test.each<[string, Change]>([
  ["an appended item", (it) => it.items.push({ id: NaN })],
  ["a removed item", (it) => it.items.pop()],
  [
    "an extended copy",
    (it) => Object.assign(it, { items: [...it.items, 1n], notes: `${it.notes}!` }),
  ],
  ["a removed field", (it) => delete it.price],
  ["a moved and changed object", (it) => Object.assign(it, { last: it.items.pop() }).last.id++],
  ["a cycle", (it) => Object.assign(it, { child: { parent: it, missing: undefined } })],
  ["a reordered map", (it) => it.seen.delete("a") && it.seen.set("a", 1)],
  ["a value under an object key", (it) => [...it.seen.values()][1].n++],
  ["dates and bytes", (it) => it.at.setTime(9) && it.bytes.fill(7)],
  ["a field named __proto__", (it) => it.items.push(JSON.parse('{"__proto__":{"admin":true}}'))],
])("%s is stored compactly, reverted and restored", (_, change) => {
  const [first, replayed, expected] = [sample(), sample(), sample()];
  const changes = record(first, change);
  expect(first).toStrictEqual(sample());
  expect(JSON.stringify(changes).length).toBeLessThan(400);
  stateOf(replayed).apply(changes);
  change(expected);
  expect(replayed).toStrictEqual(expected);
  expect([...replayed.seen]).toEqual([...expected.seen]);
});

test.each<[string, Change]>([
  ["instance of EventEmitter", (it) => Object.assign(it, { socket: new EventEmitter() })],
  ["instance of Function", (it) => Object.assign(it, { callback() {} })],
  ["option `classes` lacks", (it) => Object.assign(it, { other: new (class Hidden {})() })],
  ["private field #count", (it) => it.counter.next()],
  ["credential `accessToken`", (it) => Object.assign(it, { user: { accessToken: "hunter2" } })],
])("a change is refused until its object is unrecorded: %s", (reason, change) => {
  const context = { counter: new Counter() };
  const changes = record(context, change);
  expect(JSON.stringify(changes)).not.toContain("hunter2");
  expect(() => stateOf(context).apply(changes)).toThrow(reason);
  expect(() => stateOf(unrecorded(context)).apply(changes)).not.toThrow();
});

test("a connection that is opened on demand stays, and is not recorded", () => {
  class Services {
    pool?: Pool;
    uses = 0;
    database(): Pool {
      this.uses++;
      this.pool ??= new Pool();
      return this.pool;
    }
  }
  const [first, replayed] = [new Services(), new Services()];
  stateOf(replayed).apply(record(first, (it) => it.database()));
  expect([first.pool, replayed.pool, replayed.uses]).toEqual([new Pool(), undefined, 1]);
});

test("clients and unrecorded objects keep their own state", () => {
  const context = { pool: new Pool(), cache: unrecorded(new Map()) };
  expect(record(context, (it) => it.cache.set(1, it.pool.query()))).toEqual({});
  expect([context.pool.queries, context.cache.size]).toEqual([1, 1]);
});

test("a context that two tasks assign to is refused", () => {
  const context = { price: 100 };
  record(context, (it) => it.price--);
  const changes = record(context, (it) => it.price--, "two");
  expect(() => stateOf(context, "two").apply(changes)).toThrow("shared with another task");
});

test("a change that the task's code would lose, or whose object is gone, is refused", () => {
  const log: string[] = [];
  const state = stateOf({ log });
  const end = state.begin();
  log.push("tool");
  const changes = end() as Changes;
  log.push("callback");
  expect(() => state.apply(changes)).toThrow("at the same time");
  expect(() => stateOf({}).apply(changes)).toThrow("needs (context).log");
});

test.each([
  [false, "({ n }) => n"],
  [false, "(_, { toolCallId, abortSignal }) => send(toolCallId, abortSignal)"],
  [false, "(_, { context: { pool, cart } }) => pool.query(cart.price.toFixed())"],
  [false, "(_, o) => { const { cart } = o.experimental_context; return cart.tags.includes(1); }"],
  [true, "(_, { context }) => { const it = context.cart; it.price -= 1; }"],
  [true, "(_, { context }) => { const it = context.cart\n it.price = 1 }"],
  [true, "(_, { context: { cart } }) => discount({ cart })"],
  [true, "(_, { context }) => discount(_ ? context : null)"],
  [true, "(_, { context }) => context.cart.tags.sort()"],
  [true, "(_, { context }) => { context.cart['price']++ }"],
  [true, "(_, { context }) => { [context.cart.price] = [1] }"],
  [true, "(_, { context }) => { if (_) [context.cart.price] = [1] }"],
  [true, "(_, { context }) => { (context.list ??= []).push(1) }"],
  [true, "(_, { ...rest }) => run(rest)"],
  [true, "(...all) => run(...all)"],
])("may write is %s for %s", (mayWrite, source) => {
  const context = { pool: new Pool(), cart: { price: 1, tags: [] } };
  const subject = { execute: new Function(`return ${source}`)(), context, task: undefined };
  expect(new Access(subject, () => false).mayWrite).toBe(mayWrite);
});

test("a result is plain JSON if it can be, and a correction of its JSON wins", () => {
  const [classes, onLoss] = [new Classes(), vi.fn()];
  const store = (value: unknown): Json => copy(storeResult(value, classes, onLoss), "output");
  expect(store({ list: [1, "a", null] })).toEqual({ list: [1, "a", null] });
  const stored = store({ at: new Date(5), mean: NaN });
  stored.$value.mean = 3;
  expect(readResult(stored, classes)).toEqual({ at: new Date(5), mean: 3 });
  expect(onLoss).not.toHaveBeenCalled();
  expect(store({ password: "hunter2", toJSON: () => "user" })).toBe("user");
  expect(onLoss).toHaveBeenCalledOnce();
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

test("parallel changes count once after any crash, also in a module's object", async () => {
  const { run } = await agent(discount, [1, 10]);
  expect((await crashAtEveryBoundary(rig.app().task("crash", () => run()))).output).toBe(89);
  const context = { price: 100 };
  const task = await rig.start(async () => [
    context.price,
    await run(context),
    await waitForSignal("end"),
  ]);
  await rig.suspended(task.id, "signal.end-1");
  await task.signal("end");
  expect(await rig.result(task)).toEqual([100, 89, null]);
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
  const edits = [{ at: ["(context)"], set: [["price", 80]] }];
  expect(annotationsOf(entries[1]?.output)).toEqual({ changes: { edits } });
  await rig.rewind(task.id, { to: "model-1" });
  await until(() => requests.length === 4);
  await rig.suspended(task.id, "signal.at80-1");
  await task.cancel({ mode: "undo" });
  await rig.client.wait(task.id);
  expect(undone.mock.results).toEqual([{ type: "return", value: "applied" }]);
});

test("assigning to a captured variable survives every crash", async () => {
  const { model } = await scripted(({ turn }) => ({
    id: 1,
    calls: turn ? [] : [["work", { n: 20 }]],
  }));
  const task = rig.app().task("assigning", async () => {
    let price = 100;
    await ask(durable({ model, tools: { work: { inputSchema, execute: () => --price } } }));
    return price;
  });
  expect((await crashAtEveryBoundary(task)).output).toBe(99);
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
  await expect(rig.result(task)).rejects.toThrow("rewind to the model call");
  await rig.rewind(task.id, { to: "model-1" });
  await until(() => requests.length === 4);
  await task.signal("end");
  expect(await rig.result(task)).toEqual([89, null]);
});

test("a waiting call conflicts over the objects that later results link to its context", () => {
  const [context, execution] = [{ cart: { price: 1 } }, { position: 1 }];
  const subject = { execute: discount, context, task: undefined };
  const state = new ToolState("t", subject, new Classes(), execution as never);
  expect(state.objects.has(context.cart)).toBe(true);
  context.cart = { price: 2 };
  execution.position++;
  expect(state.objects.has(context.cart)).toBe(true);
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
  expect(JSON.stringify(await rig.held(task.id, "main"))).toContain("was not recorded");
  await rig.rewind(task.id, { to: "work-1" });
  expect(await rig.result(task)).toBe(99);
});
