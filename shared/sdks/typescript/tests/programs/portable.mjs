// Prints the results of the shared scenarios, and then serves as a worker.

import nodeCrypto, { randomFillSync, randomInt, randomUUID } from "node:crypto";
import { setTimeout as namedTimeout } from "node:timers";
import timers, { setTimeout as delay } from "node:timers/promises";
import { inspect } from "node:util";
import { App, runStep, timeout, waitForSignal } from "standfast";
import { PORTABLE, runInKit } from "../scenario-kit.js";

// Crashes take most of the time, and completed tasks are replayed without them too.
const crashes = process.env.STANDFAST_TEST_LONG === "1";
const runs = {};
for (const it of PORTABLE) {
  runs[it.name] = await runInKit(it, { crashes }).catch((error) => ({ error: inspect(error) }));
}
console.log(JSON.stringify(runs));

const app = new App({ name: process.env.APP });
const pay = app.step("pay", (order) => order, { approval: true, effect: "irreversible" });
const after = (ms) => new Promise((resolve) => setTimeout(resolve, ms, "late"));

app.task("order", async () => {
  const order = [Date.now(), Math.random(), crypto.randomUUID(), randomUUID()];
  order.push(nodeCrypto.randomBytes(8).toString("hex"), nodeCrypto.randomInt(1e9), randomInt(1e9));
  const waits = [
    await Promise.race([waitForSignal("never"), after(200)]),
    await Promise.race([waitForSignal("never"), timers.setTimeout(200, "late")]),
    await timeout(1, () => waitForSignal("never")).catch((error) => error.name),
  ];
  return [waits, String(await pay(order)) === String(order)];
});

app.task("named", async () => {
  const start = Date.now();
  await delay(100);
  await new Promise((resolve) => namedTimeout(resolve, 100));
  // Only durable timers move the task's clock.
  return Date.now() - start >= 200;
});

app.task("fill", () => randomFillSync(Buffer.alloc(4)));

app.task("closure", () => runStep("own", () => "ran"));

await app.run({ cache: { functions: 0 }, graceMs: 0 });
