// The Node.js workers and clients. compare.py describes the arguments and the jobs.

import assert from "node:assert/strict";
import { Agent, request } from "node:http";
import { createServer } from "node:http2";
import { json } from "node:stream/consumers";
import { setTimeout as delay } from "node:timers/promises";

const MODEL_MS = 500;
const REPLY_CHARACTERS = 2000;

const range = (length) => [...Array(length).keys()];

async function model(history) {
  await delay(MODEL_MS);
  return { role: "assistant", content: `${history.length}`.padEnd(REPLY_CHARACTERS, " word") };
}

/** Defines the jobs in terms of a system's primitives. Each returns its size. */
function jobsWith({ increment, think, child, all }) {
  return {
    job: async (size) => size,
    async chain(size) {
      let count = 0;
      for (const _ of range(size)) count = await increment(count);
      return count;
    },
    parallel: async (size) => (await all(range(size).map(increment))).length,
    children: async (size) => (await all(range(size).map(child))).length,
    async agent(size) {
      const history = [];
      for (const _ of range(size)) history.push(await think(history));
      return history.length;
    },
  };
}

const mapValues = (object, map) =>
  Object.fromEntries(Object.entries(object).map(([name, value]) => [name, map(value, name)]));

async function standfast(isWorker) {
  const { App } = await import("standfast");
  const app = new App();
  const increment = app.step("increment", async ({ count }) => count + 1);
  const think = app.step("think", ({ history }) => model(history));
  const jobs = jobsWith({
    increment: (count) => increment({ count }),
    think: (history) => think({ history }),
    child: (size) => tasks.job({ size }),
    all: (calls) => Promise.all(calls),
  });
  const pay = app.step("pay", async ({ count }) => count + 1, { effect: "irreversible" });
  jobs.effects = jobsWith({ increment: (count) => pay({ count }) }).chain;
  const tasks = mapValues(jobs, (job, name) => app.task(name, ({ size }) => job(size)));
  if (isWorker) return app.run({ concurrency: Number(process.env.BENCH_SLOTS) || "auto" });
  return (name, size) => tasks[name].start({ size }).result();
}

async function bullmq(isWorker) {
  const { Queue, QueueEvents, Worker } = await import("bullmq");
  const redis = { connection: { url: process.env.STANDFAST_REDIS, maxRetriesPerRequest: null } };
  if (isWorker) return new Worker("jobs", async (it) => it.data, { ...redis, concurrency: 32 });
  const queue = new Queue("jobs", redis).setMaxListeners(0);
  const events = new QueueEvents("jobs", redis).setMaxListeners(0);
  await events.waitUntilReady();
  return async (name, size) => (await queue.add(name, size)).waitUntilFinished(events);
}

async function serveRestate(port) {
  const sdk = await import("@restatedev/restate-sdk");
  const jobs = (context) =>
    jobsWith({
      increment: (count) => context.run("increment", () => count + 1),
      think: (history) => context.run("think", () => model(history)),
      child: (size) => context.serviceClient(service).job(size),
      all: (calls) => sdk.RestatePromise.all(calls),
    });
  const handlers = mapValues(jobs(), (_, name) => (context, size) => jobs(context)[name](size));
  const service = sdk.service({ name: "jobs", handlers });
  createServer(sdk.createEndpointHandler({ services: [service] })).listen(port, "127.0.0.1");
}

async function restate(isWorker) {
  const [ingress, admin, service] = process.env.BENCH_PORTS.split(",").map(Number);
  if (isWorker) return serveRestate(service);
  // `fetch` would take a large share of the CPU from the system under test.
  const agent = new Agent({ keepAlive: true });
  const headers = { "content-type": "application/json" };
  const post = (port, path, value) =>
    new Promise((resolve, reject) => {
      const options = { host: "127.0.0.1", port, path, method: "POST", agent, headers };
      request(options, resolve).on("error", reject).end(JSON.stringify(value));
    }).then(json);
  const deployment = { uri: `http://127.0.0.1:${service}` };
  while (!(await post(admin, "/deployments", deployment)).id) await delay(200);
  return (name, size) => post(ingress, `/jobs/${name}`, size);
}

async function measure(call, { job, size, callers, seconds, calls }) {
  const start = performance.now();
  const taken = [];
  const caller = async () => {
    for (let count = 0; count < calls || performance.now() - start < seconds * 1000; count++) {
      const before = performance.now();
      assert.equal(await call(job, size), size);
      taken.push(performance.now() - before);
    }
  };
  await Promise.all(range(callers).map(caller));
  const median_ms = taken.sort((a, b) => a - b)[Math.floor(taken.length / 2)];
  return { calls: taken.length, seconds: (performance.now() - start) / 1000, median_ms };
}

const [system, workloads] = process.argv.slice(2);
const call = await ({ bullmq, restate }[system] ?? standfast)(!workloads);
if (workloads) {
  for (const it of JSON.parse(workloads)) console.log(JSON.stringify(await measure(call, it)));
  process.exit(0);
}
