// The Node.js workers and clients. Usage: node jobs.mjs SYSTEM (worker | client | load TASKS)
//
// Each system has `work()`, and `connect()`, which returns the jobs `chain(length)` and `fanout()`.

import assert from "node:assert/strict";
import { createServer } from "node:http2";
import { setTimeout as delay } from "node:timers/promises";

const IN_FLIGHT = 32;
const CHAIN_STEPS = 10;
const CHILDREN = 500;

const range = (length) => [...Array(length).keys()];

const standfast = {
  async work() {
    const { Worker } = await import("standfast");
    const worker = new Worker({ concurrency: IN_FLIGHT });
    worker.handler("increment", async (input) => ({ n: input.n + 1 }));
    await worker.run();
  },
  async connect() {
    const { Client } = await import("standfast");
    const client = new Client();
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
    return { chain: (length) => call("chain", length), fanout: () => call("fanout", CHILDREN) };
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

async function measure(jobs) {
  await jobs.chain(1); // Waits for the worker.
  await rate(jobs.chain, 1, IN_FLIGHT, 1); // Warms up.
  const single = await rate(jobs.chain, 1, IN_FLIGHT, 4);
  const chain = await rate(jobs.chain, CHAIN_STEPS, IN_FLIGHT, 4);
  const fanout = await rate(jobs.fanout, CHILDREN, 1, 1);
  const idle = (await durations(jobs.chain, 1, 2)).toSorted((a, b) => a - b);
  const latency = Number(idle[Math.floor(idle.length / 2)].toFixed(1));
  console.log(JSON.stringify({ single, chain, fanout, latency }));
}

async function load(jobs, tasks) {
  let left = tasks;
  const caller = async () => {
    while (left-- > 0) assert.equal(await jobs.chain(1), 1);
  };
  await Promise.all(range(IN_FLIGHT).map(caller));
}

const [name, role, tasks] = process.argv.slice(2);
const system = { "standfast-ts": standfast, bullmq, restate }[name];
if (role === "worker") {
  await system.work();
} else {
  const jobs = await system.connect();
  await (role === "load" ? load(jobs, Number(tasks)) : measure(jobs));
  process.exit(0);
}
