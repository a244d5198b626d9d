// A tool runs from its stored arguments and context, which its approval and effect cover.

import { once } from "node:events";
import { generateText, stepCountIs, type ToolSet } from "ai";
import { expect, test, vi } from "vitest";
import { CoveredContext } from "../../src/ai/covered-context.js";
import { type DurableOptions, delegate, durable, durableTools, unrecorded } from "../../src/ai.js";
import { App, currentAttempt, runStep, type StepOptions, waitForSignal } from "../../src/index.js";
import { runTask } from "../../src/testing.js";
import type { Json } from "../models/wire-formats.js";
import { gate, until } from "../rig.js";
import { AgentRig, ask } from "./agent-rig.js";
import { inputSchema } from "./agents/parts.js";
import { contextOf, withContext } from "./portable.js";
import { calling, type Script, scripted } from "./scripted-model.js";

const rig = new AgentRig();
const charging = calling(["charge", { n: 1 }]);
const APPROVED = { tools: { charge: { approval: true } } };
const APPROVES = { approvals: { charge: "approve" as const } };

class Pool {
  async query(): Promise<void> {}
}

/** Returns a function that runs an agent with the tool `charge`, which it wraps on each call. */
async function agentWith(
  execute: (context: Json) => unknown,
  options: DurableOptions<ToolSet> = APPROVED,
) {
  const { model } = await scripted(charging);
  const charge = { inputSchema, execute: (_: unknown, it: object) => execute(contextOf(it)) };
  const tools = { charge } as ToolSet;
  return async (context: object) => {
    const settings = { ...durable({ model, tools }, options), ...withContext(context, tools) };
    return (await generateText({ ...settings, stopWhen: stepCountIs(2), prompt: "Hi" })).text;
  };
}

test("all of a context is stored, except for the objects that are `unrecorded`", () => {
  const [pool, keys] = [unrecorded(new Pool()), unrecorded({ stripe: "hunter2" })];
  const context = { cart: { price: 1, pool }, pin: 1234, keys, pools: [pool] };
  const { stored, value } = new CoveredContext("pay", context);
  expect(JSON.parse(stored?.json ?? "")).toMatchObject({ cart: { price: 1 }, pin: 1234 });
  expect(stored?.json).not.toContain("hunter2");
  expect(value).toEqual(context);
  expect((value as typeof context).cart.pool).toBe(pool);
  expect(new CoveredContext("pay", 5).stored?.json).toBe('{"context":5}');
  expect(new CoveredContext("pay", keys).stored).toBeUndefined();
});

test.each<[string, object]>([
  ["context.pool", { pool: new Pool() }],
  ["context.cart.total", { cart: { total: () => 1 } }],
  ["larger than", { text: "x".repeat(50_000) }],
])("a context that cannot be stored is refused: %s", async (message, context) => {
  const pay = vi.fn();
  const run = await agentWith(pay, { tools: { charge: { effect: "irreversible" } } });
  const failure = runTask(new App().task("shop", () => run(context)));
  await expect(failure).rejects.toThrow(new RegExp(`${message}.*unrecorded\\(pool\\)`));
  expect(pay).not.toHaveBeenCalled();
});

test("other code cannot change what a running tool reads", async () => {
  const [started, changed] = [gate(), gate()];
  const run = await agentWith(async ({ cart }) => {
    started.open();
    await changed.opened;
    return cart.price;
  });
  const task = new App().task("shop", async () => {
    const cart = { price: 100 };
    const reply = run({ cart });
    await waitForSignal("never", { timeout: "1s" }).catch(() => {});
    await runStep("raise", async () => {
      await started.opened;
      cart.price = 900;
      changed.open();
    });
    return reply;
  });
  expect((await runTask(task, undefined, APPROVES)).output).toBe("100");
});

test("the changes of a guarded tool reach the task's own objects, and are replayed", async () => {
  const run = await agentWith((context) => {
    context.items = context.items.filter((it: Json) => it.price > 1);
    context.items[0].price = 0;
    context.seen.add("a");
  });
  const task = await rig.start(async () => {
    const kept = { price: 2 };
    const context = { items: [{ price: 1 }, kept], seen: new Set() };
    await run(context);
    await waitForSignal("go");
    return [context.items.length, context.items[0] === kept, kept.price, [...context.seen]];
  });
  await rig.answer(task.id, "charge-1", "approve");
  await rig.suspended(task.id, "signal.go-1");
  await task.signal("go");
  expect(await rig.result(task)).toEqual([1, true, 0, ["a"]]);
});

test.each(["option", "lease"])("a tool that its task creates is refused (%s)", async (asker) => {
  const [{ model }, pay] = [await scripted(charging), vi.fn()];
  const body = ({ cents }: { cents: number }) => {
    const tools = { charge: { inputSchema, execute: () => pay(cents) } };
    const charge = asker === "option" ? { approval: true } : { effect: "irreversible" as const };
    return ask(durable({ model, tools }, { tools: { charge } }));
  };
  const task = new App().task("shop", body, { lease: { approve: ["irreversible"] } });
  await expect(runTask(task, { cents: 10 }, asker === "lease" ? APPROVES : {})).rejects.toThrow(
    "its task has created it",
  );
  expect(pay).not.toHaveBeenCalled();
});

test("a guarded tool does not run outside a task", async () => {
  const pay = vi.fn();
  for (const charge of [{ approval: true }, { effect: "irreversible" as const }]) {
    const run = await agentWith(pay, { tools: { charge } });
    await expect(run({})).rejects.toThrow("cannot run outside a task");
  }
  expect(pay).not.toHaveBeenCalled();
});

test("a tool's options are checked, also against the step that it delegates to", () => {
  const pay = new App().step("pay", (_: { n: number }) => {}, { approval: { quorum: 2 } });
  const tools = { pay: { inputSchema, execute: delegate(pay) } };
  const wrap = (options: object) => () => durableTools(tools, options);
  expect(wrap({ tools: { pay: { approval: false } } })).toThrow("would weaken");
  expect(wrap({ tools: { pay: { approval: { quorum: 1 } } } })).toThrow("would weaken");
  expect(wrap({ tools: { pay: { aproval: true } } })).toThrow('did you mean "approval"');
  expect(wrap({ toolDefaults: { aproval: true } })).toThrow('did you mean "approval"');
});

test.each([
  [undefined, 1],
  [2, 2],
])("with `retry` %s, a tool that times out runs %d times", async (retry, runs) => {
  const hang = vi.fn(async () => {
    const { signal } = currentAttempt();
    await once(signal, "abort");
    signal.throwIfAborted();
  });
  const run = await agentWith(hang, {
    tools: { charge: { timeout: "1s", ...(retry && { retry }) } },
  });
  await runTask(new App().task("shop", () => run({})));
  expect(hang).toHaveBeenCalledTimes(runs);
});

const atOnce = calling(["discount", { n: 1 }], ["charge", { n: 1 }]);
const inTurn: Script = ({ turn }) =>
  turn < 2 ? { calls: [[turn === 0 ? "discount" : "charge", { n: 1 }]] } : { text: "done" };

/** Starts an agent that calls `discount` and `charge`. Both change the price. */
async function shop(charge: Omit<StepOptions, "undo">, script = atOnce) {
  const { model, requests } = await scripted(script);
  const [terms, pay] = [{ price: 100, off: 20 }, vi.fn()];
  const discount = (_: unknown, options: object) => {
    contextOf<Json>(options).price -= terms.off;
  };
  const execute = (_: unknown, options: object) => {
    pay(contextOf<Json>(options).price);
    contextOf<Json>(options).price = 0;
  };
  const tools = {
    discount: { inputSchema, execute: discount },
    charge: { inputSchema, execute },
  } as ToolSet;
  const task = await rig.start(async () => {
    const context = withContext({ price: terms.price }, tools);
    const agent = durable({ model, tools }, { tools: { charge } });
    await generateText({ ...agent, ...context, stopWhen: stepCountIs(3), prompt: "Hi" });
    await waitForSignal("end");
  });
  return { id: task.id, terms, pay, requests };
}

async function asked(task: string, amount: number): Promise<void> {
  const line = new RegExp(`price\\W+${amount}\\b`);
  await until(async () => line.test(JSON.stringify(await rig.card(task, "charge-1"))));
  await rig.suspended(task, "charge-1");
}

test("a price in the context needs a new approval once it changes", async () => {
  const { id, terms, pay } = await shop({ approval: true }, calling(["charge", { n: 1 }]));
  await asked(id, 100);
  terms.price = 150;
  await rig.answer(id, "charge-1", "approve");
  await asked(id, 150);
  expect(pay).not.toHaveBeenCalled();
  await rig.answer(id, "charge-1", "approve");
  await rig.suspended(id, "signal.end-1");
  expect(pay.mock.calls).toEqual([[150]]);
});

test("one approval covers a parallel tool's change to the context", async () => {
  const { id, pay } = await shop({ approval: true });
  await asked(id, 80);
  await rig.answer(id, "charge-1", "approve");
  await rig.suspended(id, "signal.end-1");
  expect(pay.mock.calls).toEqual([[80]]);
});

test("a rewind holds an effect only if the context has changed", async () => {
  const { id, terms, pay, requests } = await shop({ effect: "irreversible" });
  await rig.suspended(id, "signal.end-1");
  await rig.rewind(id, { to: "model-1" });
  await until(() => requests.length === 4);
  await rig.suspended(id, "signal.end-1");
  terms.off = 30;
  await rig.rewind(id, { to: "model-1" });
  expect((await rig.held(id, "charge-1")).hold.reason).toBe("effect_changed");
  expect(pay.mock.calls).toEqual([[80]]);
});

test("a rewind to an earlier tool holds the effect whose context it changes", async () => {
  const { id, terms, pay } = await shop({ effect: "irreversible" }, inTurn);
  await rig.suspended(id, "signal.end-1");
  terms.off = 30;
  await rig.rewind(id, { to: "discount-1" });
  expect((await rig.held(id, "charge-1")).hold.reason).toBe("effect_changed");
  expect(pay.mock.calls).toEqual([[80]]);
});

test("a later parallel tool's change needs a new approval", async () => {
  const script = calling(["charge", { n: 1 }], ["discount", { n: 1 }]);
  const { id, pay } = await shop({ approval: true }, script);
  await until(async () => (await rig.calls(id)).includes("discount-1"));
  await rig.suspended(id, "charge-1");
  if (/price\W+100/.test(JSON.stringify(await rig.card(id, "charge-1")))) {
    await rig.answer(id, "charge-1", "approve");
  }
  await asked(id, 80);
  expect(pay).not.toHaveBeenCalled();
  await rig.answer(id, "charge-1", "approve");
  await rig.suspended(id, "signal.end-1");
  expect(pay.mock.calls).toEqual([[80]]);
});
