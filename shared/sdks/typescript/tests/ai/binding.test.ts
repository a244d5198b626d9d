// A tool's approval and effect cover the context and the captured objects that it reads.

import { setImmediate } from "node:timers/promises";
import { generateText, stepCountIs, type ToolSet } from "ai";
import { expect, test, vi } from "vitest";
import { Access } from "../../src/ai/state/access.js";
import { durable, unrecorded } from "../../src/ai.js";
import { Binding } from "../../src/approvals/binding.js";
import { NOT_COVERED } from "../../src/approvals/secrets.js";
import { runStep, type StepOptions, waitForSignal } from "../../src/index.js";
import { runTask } from "../../src/testing.js";
import type { Json } from "../models/wire-formats.js";
import { gate, until } from "../rig.js";
import { AgentRig, ask } from "./agent-rig.js";
import { inputSchema } from "./agents/parts.js";
import { contextOf, withContext } from "./portable.js";
import { calling, type Script, scripted } from "./scripted-model.js";

const rig = new AgentRig();
const SOURCES = ["context", "cart"] as const;
const shared = new Map([["a", 1]]);

class Pool {
  idle = 3;
  async query(): Promise<number> {
    return this.idle;
  }
}

function captured(source: string, context: unknown) {
  const execute = new Function(`return ${source}`)();
  const state = new Access({ execute, context, task: undefined }, () => false).bound();
  return new Binding({ closure: execute, args: [], state, task: () => shared }).current().captured;
}

const price = { "context.cart.price": 1 };
const hidden = { pool: NOT_COVERED, cache: NOT_COVERED, apiKey: NOT_COVERED };
const whole = { context: { cart: { price: 1, log: [] }, ...hidden } };

test.each([
  ["({ n }) => n", undefined],
  ["(_, o) => pay(o.toolCallId, o.messages)", undefined],
  ["(_, { context: { cart } }) => { cart.price += 1; cart.log.push(1); }", undefined],
  ["(_, { experimental_context: c }) => pay(c.cart.price)", price],
  ["(_, o) => { const { cart } = o.context; pay(cart.price); cart.price = 0; }", price],
  ["(_, { context }) => context.pool.query()", { "context.pool.query": NOT_COVERED }],
  ["(_, { context: { apiKey: it } }) => pay(it)", { "context.apiKey": NOT_COVERED }],
  ["(_, o) => pay(o)", whole],
  ["(_, { context: { pool, ...rest } }) => pay(rest)", whole],
  ["(...all) => pay(...all)", whole],
])("the covered context of %s", (source, expected) => {
  const live = { pool: new Pool(), cache: unrecorded(new Map()), apiKey: "hunter2" };
  expect(captured(source, { cart: { price: 1, log: [] }, ...live })).toEqual(expected);
});

test("a primitive context is covered, and a module's cache is not", () => {
  expect(captured("(_, o) => pay(o.context)", 5)).toEqual({ context: 5 });
  const caching = "(_, { context: c }) => c.shared.get(1) ?? c.shared.set(1, 2)";
  expect(captured(caching, { shared })).toEqual({ "context.shared.get": NOT_COVERED });
});

const atOnce = calling(["discount", { n: 1 }], ["charge", { n: 1 }]);
const inTurn: Script = ({ turn }) =>
  turn < 2 ? { calls: [[turn === 0 ? "discount" : "charge", { n: 1 }]] } : { text: "done" };

/** Starts an agent that calls `discount` and `charge`. Both change the price. */
async function shop(
  source: (typeof SOURCES)[number],
  charge: Omit<StepOptions, "undo">,
  script = atOnce,
) {
  const { model, requests } = await scripted(script);
  const [terms, pay] = [{ price: 100, off: 20 }, vi.fn()];
  const task = await rig.start(async () => {
    const cart = { price: terms.price };
    const charges = {
      context: (_: unknown, options: object) => {
        pay(contextOf<Json>(options).price);
        contextOf<Json>(options).price = 0;
      },
      cart: () => {
        pay(cart.price);
        cart.price = 0;
      },
    };
    const discount = () => {
      cart.price -= terms.off;
    };
    const tools = {
      discount: { inputSchema, execute: discount },
      charge: { inputSchema, execute: charges[source] },
    } as ToolSet;
    const context = source === "context" ? withContext(cart, tools) : {};
    const agent = durable({ model, tools }, { tools: { charge } });
    await generateText({ ...agent, ...context, stopWhen: stepCountIs(3), prompt: "Hi" });
    await waitForSignal("end");
  });
  return { id: task.id, terms, pay, requests };
}

async function asked(task: string, amount: number): Promise<void> {
  const line = new RegExp(`captured: [^,]*price\\W+${amount}\\b`);
  await until(async () => line.test(JSON.stringify(await rig.card(task, "charge-1"))));
  await rig.suspended(task, "charge-1");
}

test.each(SOURCES)("a price in the %s needs a new approval once it changes", async (source) => {
  const { id, terms, pay } = await shop(source, { approval: true }, calling(["charge", { n: 1 }]));
  await asked(id, 100);
  terms.price = 150;
  await rig.answer(id, "charge-1", "approve");
  await asked(id, 150);
  expect(pay).not.toHaveBeenCalled();
  await rig.answer(id, "charge-1", "approve");
  await rig.suspended(id, "signal.end-1");
  expect(pay.mock.calls).toEqual([[150]]);
});

test.each(SOURCES)("one approval covers a parallel tool's change to the %s", async (source) => {
  const { id, pay } = await shop(source, { approval: true });
  await asked(id, 80);
  await rig.answer(id, "charge-1", "approve");
  await rig.suspended(id, "signal.end-1");
  expect(pay.mock.calls).toEqual([[80]]);
});

test.each(SOURCES)("a rewind holds an effect only if the %s has changed", async (source) => {
  const { id, terms, pay, requests } = await shop(source, { effect: "irreversible" });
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
  const { id, terms, pay } = await shop("context", { effect: "irreversible" }, inTurn);
  await rig.suspended(id, "signal.end-1");
  terms.off = 30;
  await rig.rewind(id, { to: "discount-1" });
  expect((await rig.held(id, "charge-1")).hold.reason).toBe("effect_changed");
  expect(pay.mock.calls).toEqual([[80]]);
});

test("a later parallel tool's change needs a new approval", async () => {
  const script = calling(["charge", { n: 1 }], ["discount", { n: 1 }]);
  const { id, pay } = await shop("context", { approval: true }, script);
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

test("a tool that is task code cannot change what a running effect reads", async () => {
  const { model } = await scripted(calling(["raise", { n: 1 }], ["charge", { n: 1 }]));
  const started = unrecorded(gate());
  const task = rig.app().task("shop", () => {
    const cart = { price: 100 };
    const raise = async () => {
      await runStep("quote", () => started.opened);
      cart.price = 900;
      return "raised";
    };
    const charge = async () => {
      started.open();
      // The in-memory server needs only a few turns of the event loop to deliver the quote.
      for (let turn = 0; turn < 100; turn++) await setImmediate();
      return cart.price;
    };
    const tools = {
      raise: { inputSchema, execute: raise },
      charge: { inputSchema, execute: charge },
    };
    const options = { raise: { durable: false }, charge: { effect: "irreversible" } } as const;
    return ask(durable({ model, tools }, { tools: options }));
  });
  expect((await runTask(task)).output).toBe("raised | 100");
});
