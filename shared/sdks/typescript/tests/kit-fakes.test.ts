// A scenario applies to the calls that a test means, or the test says why not.

import { expect, test } from "vitest";
import { App } from "../src/index.js";
import { runTask, type Scenario } from "../src/testing.js";

const app = new App();
const pay = app.step("pay", (): string => "real", { effect: "irreversible" });
const order = app.task("order", (_: { id?: number }) => pay());
const orders = app.task("orders", () =>
  Promise.all(Array.from({ length: 12 }, (_, id) => order({ id }))),
);

test("parallel child tasks start in the order of their calls", async () => {
  let count = 0;
  const { output } = await runTask(orders, undefined, { fakes: { pay: () => String(count++) } });
  expect(output).toEqual(Array.from({ length: 12 }, (_, index) => String(index)));
});

test.each<[string, object]>([
  ['the call "pay-1"; use the name', { fakes: { "pay-1": () => "fake" } }],
  ["expected a function", { fakes: { pay: ["fake"] } }],
  ['unknown option "undo"', { cancel: { after: "1h", undo: true } }],
  ["the bank is down", { fakes: { pay: () => Promise.reject(new Error("the bank is down")) } }],
])("a run fails with %j", async (message, scenario) => {
  await expect(runTask(order, {}, scenario as Scenario)).rejects.toThrow(message);
});
