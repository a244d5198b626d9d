// A worker that runs on every supported runtime.

import timers from "node:timers/promises";
import { App, runStep, timeout, waitForSignal } from "standfast";

const app = new App({ name: process.env.APP });
const pay = app.step("pay", (order) => order, { approval: true, effect: "irreversible" });
const double = app.step("double", (n) => 2 * n);
const child = app.task("child", ({ n }) => double(n));
const after = (ms) => new Promise((resolve) => setTimeout(resolve, ms, "late"));

app.task("order", async () => {
  const draw = () => [Date.now(), Math.random(), crypto.randomUUID()];
  const order = draw();
  const waits = [
    await Promise.race([waitForSignal("never"), after(200)]),
    await Promise.race([waitForSignal("never"), timers.setTimeout(200, "late")]),
    await timeout(1, () => waitForSignal("never")).catch((error) => error.name),
  ];
  const paid = await pay(order);
  return [waits, await child({ n: 2 }), await waitForSignal("go"), String(paid) === String(order)];
});

app.task("closure", () => runStep("own", () => "ran"));

await app.run({ cache: { functions: 0 }, graceMs: 0 });
