// Prints how much a TypeScript worker slows the awaits of the application that hosts it.
//
// Needs a built SDK (`npm run build`): STANDFAST_BINARY=… node tests/bench/host_awaits.mjs

import { execFileSync } from "node:child_process";

const AWAITS = 1_000_000;
const ROUNDS = 15;
const RATIO_MAX = 1.2;

async function runTasks() {
  const dist = "../../shared/sdks/typescript/dist";
  const { App, runStep, sleep } = await import(`${dist}/index.js`);
  const { localServer } = await import(`${dist}/testing.js`);
  const server = await localServer();
  const app = new App({ url: server.url, token: server.token });
  const job = app.task("job", async () => {
    const list = [];
    await Promise.race([runStep("add", () => list.push(Date.now())), sleep("1h")]);
    await new Promise((resolve) => setTimeout(resolve, 1));
  });
  await server.serve(app);
  await Promise.all(Array.from({ length: 20 }, () => job.start().result()));
  return server;
}

/** Returns the CPU time of one await in the fastest round, in nanoseconds. */
async function measure() {
  const next = async (n) => n + 1;
  let best = Infinity;
  for (let round = 0; round < ROUNDS; round++) {
    const before = process.threadCpuUsage();
    for (let n = 0; n < AWAITS; ) n = await next(n);
    const { user, system } = process.threadCpuUsage(before);
    best = Math.min(best, ((user + system) * 1000) / AWAITS);
  }
  return best;
}

const [mode] = process.argv.slice(2);
if (mode) {
  const server = mode === "worker" ? await runTasks() : undefined;
  console.log(await measure());
  await server?.close();
} else {
  const run = (it) => Number(execFileSync(process.execPath, [import.meta.filename, it]));
  const [plain, worker] = ["plain", "worker"].map(run);
  const ratio = worker / plain;
  console.log(`without a worker: ${plain.toFixed(0)} ns per await`);
  console.log(`beside a worker that has run tasks: ${worker.toFixed(0)} ns (${ratio.toFixed(2)}x)`);
  if (ratio > RATIO_MAX) process.exitCode = 1;
}
