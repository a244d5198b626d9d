// An effect that waits for the task's paused code does not deadlock.

import { expect, test, vi } from "vitest";
import { durable, unrecorded } from "../../src/ai.js";
import { App, runStep } from "../../src/index.js";
import { runTask } from "../../src/testing.js";
import { gate } from "../rig.js";
import { ask } from "./agent-rig.js";
import { inputSchema } from "./agents/parts.js";
import { calling, scripted } from "./scripted-model.js";

vi.mock("node:timers/promises", async (original) => ({
  ...(await original<object>()),
  setTimeout: async (_: number, value: unknown) => value,
}));

async function shop(quoted: number) {
  const { model } = await scripted(calling(["quote", { n: 1 }], ["charge", { n: 1 }]));
  const [started, lock] = [unrecorded(gate()), unrecorded(gate())];
  const task = new App().task("shop", () => {
    const cart = { price: 100 };
    const quote = async () => {
      await runStep("ask", () => started.opened);
      cart.price = quoted;
      lock.open();
      return "quoted";
    };
    const charge = async () => {
      started.open();
      await lock.opened;
      return cart.price;
    };
    const tools = {
      quote: { inputSchema, execute: quote },
      charge: { inputSchema, execute: charge },
    };
    const options = { quote: { durable: false }, charge: { effect: "irreversible" } } as const;
    return ask(durable({ model, tools }, { tools: options }));
  });
  return (await runTask(task)).output;
}

test("the task's code continues after the pause", async () => {
  expect(await shop(100)).toBe("quoted | 100");
});

test("a change after the pause stops the task", async () => {
  await expect(shop(900)).rejects.toThrow("changed a value that charge-1 reads");
});

/** The approved tool changes the price itself, before and after other code has run. */
async function checkout(author: string, field: "price" | "views") {
  const calls: [string, object][] = author === "tool" ? [["other", { n: 1 }]] : [];
  const { model } = await scripted(calling(...calls, ["charge", { n: 1 }]));
  const [started, lock] = [unrecorded(gate()), unrecorded(gate())];
  const task = new App().task("shop", async () => {
    const cart = { price: 100, views: 0 };
    const other = async () => {
      await (author === "step" ? started.opened : runStep("ask", () => started.opened));
      cart[field] = 900;
      lock.open();
    };
    const charge = async () => {
      cart.price -= 20;
      started.open();
      await lock.opened;
      const paid = cart.price;
      cart.price = 0;
      return paid;
    };
    const tools = {
      charge: { inputSchema, execute: charge },
      ...(author === "tool" && { other: { inputSchema, execute: other } }),
    };
    const options = {
      charge: { approval: true },
      ...(author === "tool" && { other: { durable: false as const } }),
    };
    const reply = ask(durable({ model, tools }, { tools: options }));
    if (author !== "tool") await (author === "step" ? runStep("other", other) : other());
    return reply;
  });
  return (await runTask(task, undefined, { approvals: { charge: "approve" } })).output;
}

test.each(["tool", "branch", "step"])("another %s cannot change an approved value", async (by) => {
  await expect(checkout(by, "price")).rejects.toThrow("changed a value that charge-1 reads");
  expect(await checkout(by, "views")).toMatch(/80$/);
});
