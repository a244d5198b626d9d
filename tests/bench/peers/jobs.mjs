// The Node.js workers and clients.
// Usage: node jobs.mjs SYSTEM (worker | client SECONDS JOB... | load TASKS)
//
// Each system has `work()`, and `connect()`, which returns the jobs `chain(length)`, `fanout()`
// and, if it has durable functions, `function(length)`.

import assert from "node:assert/strict";
import { createServer } from "node:http2";
import { setTimeout as delay } from "node:timers/promises";

const IN_FLIGHT = 32;
const CHAIN_STEPS = 10;
const CHILDREN = 500;

const range = (length) => [...Array(length).keys()];

async function standfastApp() {
  const { App } = await import("standfast");
  const app = new App();
  const increment = app.step("increment", async (input) => ({ n: input.n + 1 }));
  const count = app.task("count", async ({ length }) => {
    let value = { n: 0 };
    for (const _ of range(length)) value = await increment(value);
    return value.n;
  });
  return { app, count };
}

const standfast = {
  async work() {
    const { app } = await standfastApp();
    await app.run({ concurrency: IN_FLIGHT });
  },
  async connect() {
    const { app, count } = await standfastApp();
    const { client } = app;
    const input = (n) =>
      n === 0
        ? { args: { n } }
        : { needs: [`s${n - 1}`], with: { n: `\${{ steps.s${n - 1}.output.n }}` } };
    const plan = (length) => ({
      kind: "chain",
      steps: range(length).map((n) => ({ id: `s${n}`, uses: "increment", ...input(n) })),
    });
    const start = (length) =>
      length === 1 ? client.start("increment", { n: 0 }) : client.startPlan(plan(length));
    const steps = [{ id: "all", uses: "task", with: { each: range(CHILDREN), plan: plan(1) } }];
    await client.startPlan({ ...plan(1), wait_for_handlers: true }).result();
    return {
      chain: async (length) => (await start(length).result()).n,
      function: (length) => count.start({ length }).result(),
      fanout: async () => (await client.startPlan({ kind: "fanout", steps }).result()).completed,
    };
  },
};

const redis = { connection: { url: process.env.STANDFAST_REDIS, maxRetriesPerRequest: null } };

const bullmq = {
  async work() {
    const { Worker } = await import("bullmq");
    const run = async (job) => {
      if (job.name === "first") return 1;
      const values = Object.values(await job.getChildrenValues());
      return job.name === "next" ? values[0] + 1 : values.length;
    };
    new Worker("jobs", run, { ...redis, concurrency: IN_FLIGHT });
  },
  async connect() {
    const { FlowProducer, Queue, QueueEvents } = await import("bullmq");
    const queue = new Queue("jobs", redis).setMaxListeners(0);
    const events = new QueueEvents("jobs", redis).setMaxListeners(0);
    const producer = new FlowProducer(redis).setMaxListeners(0);
    await events.waitUntilReady();
    const node = (name, children) => ({ name, queueName: "jobs", children });
    const chain = (length) => (length === 1 ? node("first") : node("next", [chain(length - 1)]));
    const run = async (flow) => {
      const job = flow.children ? (await producer.add(flow)).job : await queue.add(flow.name, {});
      return job.waitUntilFinished(events);
    };
    const children = range(CHILDREN).map(() => node("first"));
    return { chain: (length) => run(chain(length)), fanout: () => run(node("join", children)) };
  },
};

const [ingressPort, adminPort, servicePort] = process.env.BENCH_PORTS?.split(",") ?? [];

const restate = {
  async work() {
    // Restate's SDK needs this function, which Node.js 20 lacks.
    Promise.withResolvers ??= () => {
      let resolvers;
      const promise = new Promise((resolve, reject) => {
        resolvers = { resolve, reject };
      });
      return { promise, ...resolvers };
    };
    const sdk = await import("@restatedev/restate-sdk");
    const handlers = {
      async chain(context, length) {
        let value = 0;
        for (const n of range(length)) value = await context.run(`s${n}`, () => value + 1);
        return value;
      },
      async fanout(context, count) {
        const calls = range(count).map(() => context.serviceClient(service).chain(1));
        return (await sdk.RestatePromise.all(calls)).length;
      },
    };
    const service = sdk.service({ name: "jobs", handlers });
    const endpoint = sdk.createEndpointHandler({ services: [service] });
    createServer(endpoint).listen(Number(servicePort), "127.0.0.1");
  },
  async connect() {
    const post = (port, path, value) =>
      fetch(`http://127.0.0.1:${port}/${path}`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify(value),
      });
    const deployment = { uri: `http://127.0.0.1:${servicePort}` };
    while (!(await post(adminPort, "deployments", deployment)).ok) await delay(200);
    const call = async (name, value) => (await post(ingressPort, `jobs/${name}`, value)).json();
    const chain = (length) => call("chain", length);
    return { chain, function: chain, fanout: () => call("fanout", CHILDREN) };
  },
};

/** Repeats a job for some time, and returns how long each call took. A job returns its size. */
async function durations(job, size, seconds) {
  const taken = [];
  const deadline = performance.now() + seconds * 1000;
  for (let start = performance.now(); start < deadline; start = performance.now()) {
    assert.equal(await job(size), size);
    taken.push(performance.now() - start);
  }
  return taken;
}

async function rate(job, size, callers, seconds) {
  const start = performance.now();
  const calls = await Promise.all(range(callers).map(() => durations(job, size, seconds)));
  return Math.round((calls.flat().length * size * 1000) / (performance.now() - start));
}

async function measure(jobs, seconds, names) {
  const throughput = async (job, size) => {
    await rate(job, size, IN_FLIGHT, seconds / 4); // Warms up.
    return rate(job, size, IN_FLIGHT, seconds);
  };
  const measurements = {
    single: () => throughput(jobs.chain, 1),
    chain: () => throughput(jobs.chain, CHAIN_STEPS),
    function: () => jobs.function && throughput(jobs.function, CHAIN_STEPS),
    fanout: () => rate(jobs.fanout, CHILDREN, 1, seconds / 4),
    async latency() {
      const idle = (await durations(jobs.chain, 1, seconds / 2)).toSorted((a, b) => a - b);
      return Number(idle[Math.floor(idle.length / 2)].toFixed(1));
    },
  };
  await jobs.chain(1); // Waits for the worker.
  const figures = {};
  for (const name of names) figures[name] = await measurements[name]();
  console.log(JSON.stringify(figures));
}

async function load(jobs, tasks) {
  let left = tasks;
  const caller = async () => {
    while (left-- > 0) assert.equal(await jobs.chain(1), 1);
  };
  await Promise.all(range(IN_FLIGHT).map(caller));
}

const [name, role, amount, ...names] = process.argv.slice(2);
const system = { "standfast-ts": standfast, bullmq, restate }[name];
if (role === "worker") {
  await system.work();
} else {
  const jobs = await system.connect();
  await (role === "load" ? load(jobs, Number(amount)) : measure(jobs, Number(amount), names));
  process.exit(0);
}
