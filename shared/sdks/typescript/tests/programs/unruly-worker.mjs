// A worker whose handlers misbehave. Its argument is its queue.

import { exit } from "node:process";
import { RateLimited, Worker } from "../../src/index.ts";

const queue = process.argv[2];
const never = () => new Promise(() => {});
const raise = (value) => {
  throw value;
};
const boom = () => raise(new RangeError("boom"));
class Declined extends Error {}

const cases = {
  pid: () => process.pid,
  string: () => raise("plain"),
  undefined: () => Promise.reject(),
  object: () => raise({ code: 402, message: "declined" }),
  subclass: () => raise(new Declined("no")),
  proxy: () => raise(new Proxy({}, { get: boom, getPrototypeOf: boom })),
  huge: () => raise(new Error("\ud83d!".repeat(1e6))),
  delay: () => raise(new RateLimited("slower", -1)),
  // biome-ignore lint/suspicious/noThenProperty: a broken thenable
  thenable: () => ({ then: boom }),
  *generator() {},
  overflow: () => cases.overflow(),
  timer: () => new Promise(() => setTimeout(boom)),
  rejection: () => Promise.reject(new RangeError("boom")) && never(),
  exit: () => process.exit(3),
  exitLater: () => new Promise(() => setTimeout(exit)),
  throwThenExit: () => new Promise(() => [setTimeout(boom), setTimeout(exit)]),
  positional: (x, y) => x + y,
  afterwards: () => void setTimeout(boom),
  microtask: () => queueMicrotask(boom),
  listener: (_, { signal }) =>
    new Promise(() => {
      signal.addEventListener("abort", boom);
      setTimeout(boom);
    }),
};

process.on("message", (how) => (how === "throw" ? boom() : Promise.reject(new RangeError("boom"))));

const worker = new Worker({ queues: [queue], concurrency: 32 });
await worker.handler(queue, (name, attempt) => cases[name](1, attempt)).run();
process.disconnect();
