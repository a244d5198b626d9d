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
