// Prints the CPU time of the TypeScript test kit, in this process and its test server together.
//
// Needs Linux and a built SDK (`npm run build`): STANDFAST_BINARY=… node tests/bench/kit.mjs

import { readFileSync } from "node:fs";
import { App, Rejected, sleep } from "../../shared/sdks/typescript/dist/index.js";
import { crashAtEveryBoundary, runTask } from "../../shared/sdks/typescript/dist/testing.js";

/** The unit of the times in `/proc/PID/stat`. */
const TICK_MS = 10;

const app = new App();
const add = app.step("add", ({ n }) => n + 1);
const oneStep = app.task("one_step", () => add({ n: 1 }));
const month = app.task("month", () => sleep("30d").then(() => add({ n: 1 })));

const refunds = ["17", "18"].map((order) => ({ order, cents: 500 }));
const reply = ({ messages }) => (messages.length === 1 ? { refunds } : { content: "Done." });
const think = app.step("think", reply, { retry: 5 });
const refund = app.step("refund", (call) => call, { effect: "irreversible", approval: true });
const explain = (error) => (error instanceof Rejected ? error.note : Promise.reject(error));
const support = app.task(
  "support",
  async ({ ticket }) => {
    const messages = [{ role: "user", content: ticket }];
    for (;;) {
      const reply = await think({ messages });
      if (!reply.refunds) return reply.content;
      const receipts = await Promise.all(reply.refunds.map((call) => refund(call).catch(explain)));
      messages.push(reply, { role: "tool", content: receipts });
    }
  },
  { lease: { limits: { usd: 2 } } },
);

function cpuMs() {
  const [server] = readFileSync(`/proc/self/task/${process.pid}/children`, "utf8").split(" ");
  const fields = readFileSync(`/proc/${server}/stat`, "utf8").split(") ")[1].split(" ");
  const { user, system } = process.cpuUsage();
  return { kit: (user + system) / 1000, server: (+fields[11] + +fields[12]) * TICK_MS };
}

async function measure(name, count, run) {
  await run();
  const before = cpuMs();
  for (let done = 0; done < count; done++) await run();
  const [kit, server] = Object.entries(cpuMs()).map(([key, ms]) => (ms - before[key]) / count);
  const [total, ...parts] = [kit + server, kit, server].map((ms) => ms.toFixed(1));
  console.log(`${name}: ${total} ms of CPU (kit ${parts[0]}, server ${parts[1]})`);
}

await measure("one step", 50, () => runTask(oneStep));
await measure("30 days of sleep, then one step", 50, () => runTask(month));
await measure("crash test of the agent", 3, () =>
  crashAtEveryBoundary(support, { ticket: "Refund both" }, { approvals: { refund: "approve" } }),
);
