// Methods, middleware, console output, `serve` and direct calls.

import { AsyncLocalStorage } from "node:async_hooks";
import { setImmediate } from "node:timers/promises";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import {
  App,
  continueAsNew,
  currentAttempt,
  inTask,
  type Middleware,
  Permanent,
  runStep,
  sleep,
  waitForSignal,
} from "../src/index.js";
import { runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";

const rig = new FunctionRig();
/** Makes a worker replay a function whenever it resumes. */
const REPLAYING = { cache: { functions: 0 } };
const QUICK_RETRY = { retry: { max_attempts: 2, backoff: "1ms" } };

function spyOn(method: "log" | "warn"): unknown[][] {
  const spy = vi.spyOn(console, method).mockImplementation(() => {});
  onTestFinished(() => spy.mockRestore());
  return spy.mock.calls;
}

test("a method runs on its caller's instance, also after a retry", async () => {
  const app = rig.app();
  class Shop {
    constructor(readonly rate: number) {}

    async price(count: number, at: Date): Promise<[number, Date]> {
      if (currentAttempt().number === 1) throw new Error("try again");
      return [this.rate * count, at];
    }
  }
  Shop.prototype.price = app.method("price", QUICK_RETRY)(Shop.prototype.price);
  const job = app.task("shopping", async () => {
    const prices = await Promise.all([2, 5].map((rate) => new Shop(rate).price(3, new Date(rate))));
    return prices.map(([price, at]) => [price, at.getTime()]);
  });
  rig.serve(app, REPLAYING);
  const task = await job.start();
  expect(await rig.result(task)).toEqual([
    [6, 2],
    [15, 5],
  ]);
});

test("invalid options are rejected where they are written", async () => {
  const app = new App();
  const body = () => {};
  const release = app.step("release", body, { cleanup: true });
  expect(() => app.method("far", { queue: "far" } as never)).toThrow(/cannot have `queue`/);
  expect(() => app.method("late", { cleanup: true } as never)).toThrow(/cannot have `cleanup`/);
  expect(() => app.step("a", body, { cleanup: true, approval: true })).toThrow(/`approval`/);
  expect(() => app.step("b", body, { cleanup: true, undo: release })).toThrow(/`undo`/);
  expect(() => app.step("c", body, { interruptible: "yes" as never })).toThrow(/true or false/);
  expect(() => app.step("d", body, { input: {} as never })).toThrow(/Standard Schema/);
  expect(() => app.task("e", body, { cleanup: true } as never)).toThrow(/option "cleanup"/);
  const run = (code: () => unknown) => runTask(new App().task("job", code));
  await expect(run(() => release({}, { approval: true }))).rejects.toThrow(/`approval`/);
  await expect(run(() => release({}, { cleanup: false } as never))).rejects.toThrow(/only a def/);
  await expect(run(() => runStep("f", body, { cleanup: true } as never))).rejects.toThrow(
    /only a def/,
  );
});

describe("middleware", () => {
  test("provides context and sees errors, but not suspension or replay", async () => {
    const app = rig.app();
    const current = new AsyncLocalStorage<string>();
    const events: string[] = [];
    app.middleware(async (call, next) => {
      const name = call.isReplaying ? `${call.name} again` : call.name;
      await setImmediate();
      try {
        await current.run(call.step, next);
        await setImmediate();
        events.push(`${name} ${call.isAbandoned ? "abandoned" : "committed"}`);
      } catch (error) {
        events.push(`${name} ${error}`);
      }
    });
    const flaky = app.step(
      "flaky",
      (_, { number }) => (number > 1 ? current.getStore() : Promise.reject(new Error("down"))),
      QUICK_RETRY,
    );
    const job = app.task("wrapped", async () => {
      const seen = [await flaky(), await runStep("closure", () => current.getStore())];
      await Promise.race([waitForSignal("go"), waitForSignal("never")]);
      return [...seen, current.getStore()];
    });
    rig.serve(app, REPLAYING);
    const task = await job.start();
    await rig.suspended(task.id, "signal.go-1");
    await task.signal("go");
    expect(await rig.result(task)).toEqual(["flaky-1", "closure-1", "main"]);
    expect(events.filter((event) => !event.startsWith("wrapped"))).toEqual([
      "flaky Error: down",
      "flaky committed",
      "closure committed",
    ]);
    const ofTask = new Set(events.filter((event) => event.startsWith("wrapped")));
    ofTask.delete("wrapped again abandoned"); // The retry may have suspended the task as well.
    expect([...ofTask]).toEqual(["wrapped abandoned", "wrapped again committed"]);
  });

  test("that fails before a step's body has not sent its effect", async () => {
    const app = rig.app();
    app.middleware((call, next) =>
      call.attempt?.number === 1 ? Promise.reject(new Error("no connection")) : next(),
    );
    const pay = app.step("pay", (_, { number }) => number, {
      effect: "irreversible",
      ...QUICK_RETRY,
    });
    const job = app.task("paying", () => pay());
    rig.serve(app);
    expect(await rig.result(job.start())).toBe(2);
  });

  test("ends with a task that continues as new", async () => {
    const app = rig.app();
    const ends: boolean[] = [];
    app.middleware((call, next) => next().then(() => ends.push(call.isAbandoned)));
    const job = app.task(
      "looping",
      ({ isLast }: { isLast?: boolean }) => isLast ?? continueAsNew({ isLast: true }),
    );
    rig.serve(app);
    expect(await job.start({}).result()).toBe(true);
    expect(ends).toEqual([false, false]);
  });

  const other = new App().step("other", () => 1);
  test.each<[Middleware, RegExp]>([
    [() => {}, /returned without calling next/],
    [(_, next) => next().then(next), /called next\(\) again/],
    [(_, next) => other().then(next), /called by a middleware/],
    [(_, next) => next().then(() => Promise.reject(new Permanent("no commit"))), /no commit/],
  ])("case %# fails its task", async (middleware, message) => {
    const job = new App().middleware(middleware).task("job", () => 1);
    await expect(runTask(job)).rejects.toThrow(message);
  });
});

test("console output has the task's ID, reaches its log, and is not repeated", async () => {
  const lines = spyOn("log");
  const { log } = console;
  const app = rig.app();
  const work = app.step("work", () => console.log('{"level":"info"}'));
  const job = app.task("chatty", async () => {
    console.log("order %d", 17);
    await work();
    console.log({ worked: true });
    await waitForSignal("go");
    console.log("done");
  });
  const stop = rig.serve(app, REPLAYING);
  const task = await job.start();
  await rig.suspended(task.id, "signal.go-1");
  console.log("host %d", 1);
  await work();
  await task.signal("go");
  await rig.result(task);
  const label = `[${task.id}/main]`;
  expect(lines).toEqual([
    [`${label} order %d`, 17],
    [`{"level":"info","standfast_task":"${task.id}","standfast_step":"work-1"}`],
    [label, { worked: true }],
    ["host %d", 1],
    ['{"level":"info"}'],
    [`${label} done`],
  ]);
  const logs = [1, 2].map((attempt) => rig.client.logs(task.id, "main", { attempt }));
  expect(await Promise.all(logs)).toEqual(["order 17\n{ worked: true }\n", "done\n"]);
  expect(await rig.client.logs(task.id, "work-1")).toBe('{"level":"info"}\n');
  await stop();
  expect(console.log).toBe(log);
});

test("a replay does not repeat direct writes, and calls their callbacks", async () => {
  const write = vi.spyOn(process.stdout, "write").mockReturnValue(true);
  const [app, written] = [rig.app(), vi.fn()];
  const job = app.task("writing", async () => {
    process.stdout.write("before", written);
    await waitForSignal("go");
    process.stdout.write("after");
  });
  const stop = rig.serve(app, REPLAYING);
  const task = await job.start();
  await rig.suspended(task.id, "signal.go-1");
  await task.signal("go");
  await rig.result(task);
  await stop();
  expect(process.stdout.write).toBe(write);
  expect(write.mock.calls.map(([text]) => text)).toEqual(["before", "after"]);
  expect(written).toHaveBeenCalledOnce();
  write.mockRestore();
});

test("serve leaves signals and uncaught errors to its host, and stops when aborted", async () => {
  const events = ["SIGTERM", "SIGINT", "uncaughtException", "unhandledRejection"];
  const hooks = () => [process.exit, ...events.map((event) => process.listenerCount(event))];
  const before = hooks();
  const app = rig.app();
  const job = app.task("hosted", async () => [inTask(), await runStep("ask", inTask)]);
  const host = new AbortController();
  const serving = app.serve({ signal: host.signal });
  expect(await rig.result(job.start())).toEqual([true, true]);
  expect([inTask(), await job.function()]).toEqual([false, [false, false]]);
  expect(hooks()).toEqual(before);
  host.abort();
  await serving;
});

test("a second copy of the package shares the first one's errors and tasks", async () => {
  vi.resetModules();
  const library = await import("../src/index.js");
  class Declined extends Permanent {}
  expect(library.Permanent).not.toBe(Permanent);
  expect(new Declined("") instanceof library.Permanent).toBe(true);
  expect(new library.Permanent("") instanceof Declined).toBe(false);
  expect(new library.Permanent("") instanceof library.StepFailed).toBe(false);
  const app = rig.app();
  const fail = app.step("fail", (_: object) => Promise.reject(new library.Permanent("no retry")));
  const echo = app.step("echo", (input: object) => input, { output: "exact" });
  const job = app.task(
    "mixed",
    async () => [
      await library.runStep("mail", library.inTask),
      await library.call(echo, { at: new Date(0) }),
      await fail({}).catch((error) => error instanceof library.StepFailed && error.reason),
      await sleep(1),
    ],
    { output: "exact" },
  );
  rig.serve(app, REPLAYING);
  expect(await rig.result(job.start())).toEqual([
    true,
    { at: new Date(0) },
    "permanent",
    undefined,
  ]);
});
