// Concurrent calls keep their own results when the code is replayed.

import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import { EventEmitter } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { setTimeout as delay, setImmediate as tick } from "node:timers/promises";
import { expect, test, vi } from "vitest";
import {
  currentAttempt,
  Permanent,
  runStep,
  scope,
  sleep,
  uuid,
  waitForSignal,
} from "../src/index.js";
import { runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { gate, listen, until } from "./rig.js";

const rig = new FunctionRig();
const UNCACHED = { cache: { functions: 0 } };
const range = (length: number) => [...Array(length).keys()];

type Limit = <T>(work: () => Promise<T>) => Promise<T>;

/** Resumes each waiter in its own context, as p-limit 6 does. */
function semaphore(permits: number): Limit {
  const waiters: (() => void)[] = [];
  let free = permits;
  return async (work) => {
    if (free > 0) free--;
    else await new Promise<void>((resolve) => waiters.push(resolve));
    try {
      return await work();
    } finally {
      const next = waiters.shift();
      if (next) next();
      else free++;
    }
  };
}

/** Runs each callback in the context of the one before it. */
function queue(): Limit {
  const jobs: (() => void)[] = [];
  return (work) =>
    new Promise((resolve) => {
      const job = () =>
        void work()
          .then(resolve as never)
          .finally(() => {
            jobs.shift();
            jobs[0]?.();
          });
      if (jobs.push(job) === 1) job();
    });
}

/** Runs a body, and replays it after a suspension. Returns the results of both runs. */
async function runTwice<T>(name: string, body: (run: number) => Promise<T>): Promise<T[]> {
  const app = rig.app();
  const results: T[] = [];
  let runs = 0;
  const job = app.task(name, async () => {
    results.push(await body(runs++));
    await waitForSignal("go");
  });
  const task = await job.start();
  rig.serve(app, UNCACHED);
  await rig.suspended(task.id, "signal.go-1");
  await task.signal("go");
  await rig.result(task);
  return results;
}

/** I/O that finishes in the opposite order on replay. */
async function io(index: number, run: number): Promise<void> {
  for (const _ of range(1 + 4 * (run === 0 ? index : 3 - index))) await readFile("package.json");
}

test("closures that follow I/O receive their own results in scopes", async () => {
  const ran: number[] = [];
  const results = await runTwice("after-io", (run) =>
    Promise.all(
      range(4).map(async (index) => {
        await io(index, run);
        return scope(`item-${index}`, () => runStep("work", () => ran.push(index) && index));
      }),
    ),
  );
  expect(results).toEqual([range(4), range(4)]);
  expect(ran).toHaveLength(4);
});

test.each<[string, (index: number) => Promise<unknown>]>([
  ["closures", (index) => runStep("work", () => index)],
  ["values", () => uuid()],
])("identical %s that follow I/O are refused", async (_, make) => {
  const body = () => Promise.all(range(4).map((index) => io(index, 0).then(() => make(index))));
  await expect(runTask(rig.app().task("twins", body))).rejects.toThrow(/told apart.*scope\(/);
});

test("open calls that follow I/O are matched by their arguments", async () => {
  const app = rig.app();
  const pay = app.step("pay", (cents: number) => cents, { approval: true });
  let runs = 0;
  const job = app.task("open", () => {
    const run = runs++;
    return Promise.all(range(3).map((index) => io(index, run).then(() => pay(index))));
  });
  const task = await job.start();
  rig.serve(app, UNCACHED);
  await rig.suspended(task.id, "pay-3");
  for (const step of ["pay-2", "pay-1", "pay-3"]) await rig.answer(task.id, step, "approve");
  expect(await rig.result(task)).toEqual(range(3));
});

test("combinators, generators and a limiter replay in the same order", async () => {
  const [first, second] = await runTwice("nested", async () => {
    const order: unknown[] = [];
    const limit = semaphore(2);
    const step = (n: number) => runStep("work", () => n).finally(() => order.push(n));
    async function* pages() {
      for (const n of [10, 11]) yield limit(() => step(n));
    }
    const read = async () => {
      for await (const page of pages()) order.push(`page ${page}`);
    };
    const fail = () => runStep("work", () => Promise.reject(new Permanent("no")));
    const any = Promise.any([fail(), Promise.race([sleep("1h"), step(20)])]);
    await Promise.allSettled([read(), any, ...range(5).map((n) => limit(() => step(n)))]);
    return order;
  });
  expect(first).toHaveLength(10);
  expect(second).toEqual(first);
});

test("a fetch that ends after a suspension resumes the function", async () => {
  const app = rig.app();
  const reply = gate();
  const requested = gate();
  const url = `http://${await listen(
    createServer(({ url }, response) => {
      if (url === "/slow") requested.open();
      void (url === "/slow" ? reply.opened : tick()).then(() => response.end("body"));
    }),
  )}`;
  const get = (path: string) => fetch(url + path).then((response) => response.text());
  const job = app.task("fetching", async () => {
    await get("/warm");
    const text = await Promise.race([waitForSignal("never"), get("/slow")]);
    return [text, await waitForSignal("go")];
  });
  const task = await job.start();
  rig.serve(app);
  await requested.opened;
  await until(async () => (await rig.client.journal(task.id)).open.length > 0);
  reply.open();
  await rig.suspended(task.id, "signal.go-1");
  await task.signal("go", 1);
  expect(await rig.result(task)).toEqual(["body", 1]);
});

test("code that continues after its suspension resumes the function", async () => {
  const app = rig.app();
  const events = new EventEmitter();
  const job = app.task("stirred", () =>
    Promise.race([waitForSignal("never"), new Promise((resolve) => events.once("row", resolve))]),
  );
  const task = await job.start();
  rig.serve(app);
  await rig.suspended(task.id, "signal.never-1");
  events.emit("row", 7);
  expect(await rig.result(task)).toBe(7);
});

test("a function that was evicted during I/O still suspends for its approvals", async () => {
  const [app, io] = [rig.app(), gate()];
  const pay = app.step("pay_late", (cents: number) => cents, { approval: true });
  const job = app.task("evicted", () => Promise.all([pay(1), io.opened.then(() => pay(2))]));
  const task = await job.start();
  rig.serve(app, UNCACHED);
  await rig.suspended(task.id, "pay_late-1");
  await delay(100); // The replay waits twice as long before it suspends.
  io.open();
  await rig.suspended(task.id, "pay_late-2");
  for (const step of ["pay_late-1", "pay_late-2"]) await rig.answer(task.id, step, "approve");
  expect(await rig.result(task)).toEqual([1, 2]);
});

test.each([1000, 0])("tasks share a limiter across retries (cache: %i)", async (functions) => {
  const app = rig.app();
  const limit = semaphore(2);
  const ran: string[] = [];
  const job = app.task(`shared${functions}`, ({ n }: { n: number }) =>
    Promise.all(
      range(3).map((index) =>
        limit(() => {
          const work = () => {
            if (n < 2 && index === 1 && currentAttempt().number === 1) throw new Error("busy");
            return ran.push(`${n}.${index}`) && `${n}.${index}`;
          };
          return runStep(`ask${index}`, work, { retry: { max_attempts: 2, backoff: "100ms" } });
        }),
      ),
    ),
  );
  const tasks = await Promise.all(range(4).map((n) => job.start({ n })));
  rig.serve(app, { concurrency: 3, cache: { functions } });
  const results = await Promise.all(tasks.map((task) => rig.result(task)));
  expect(results).toEqual(range(4).map((n) => range(3).map((index) => `${n}.${index}`)));
  expect(ran).toHaveLength(12);
});

test.each(["its own first run", "a running task"])(
  "a replay waits for a permit that %s holds",
  async (holder) => {
    const [app, held, replayed] = [rig.app(), gate(), gate()];
    let [limit, runs] = [semaphore(2), 0];
    const job = app.task(`pair${holder.length}`, () => {
      if (++runs === 2) replayed.open();
      return Promise.all([limit(() => waitForSignal("go")), limit(() => runStep("one", () => 1))]);
    });
    // It outlasts the time after which a missing call is otherwise reported.
    const slow = app.step("slow", async () => {
      held.open();
      await replayed.opened;
      await delay(1500);
    });
    const other = app.task(`other${holder.length}`, () => limit(() => slow()));
    const task = await job.start();
    rig.serve(app, UNCACHED);
    await rig.suspended(task.id, "signal.go-1");
    if (holder === "a running task") {
      limit = semaphore(2); // As in a new process.
      await other.start();
      await held.opened;
    }
    await task.signal("go", 2);
    expect(await rig.result(task)).toEqual([2, 1]);
  },
);

test("identical calls that a limiter did not delay at first survive competing replays", async () => {
  const app = rig.app();
  let limit = semaphore(2);
  const job = app.task("competing", async () => {
    const each = (n: number) => limit(() => runStep("work", () => n));
    const results = await Promise.all(range(4).map(each));
    await waitForSignal("go");
    return results;
  });
  const stop = rig.serve(app);
  const tasks = [];
  for (const _ of range(4)) {
    const task = await job.start();
    await rig.suspended(task.id, "signal.go-1");
    tasks.push(task);
  }
  await stop();
  limit = semaphore(2);
  for (const task of tasks) await task.signal("go");
  rig.serve(app);
  for (const task of tasks) expect(await rig.result(task)).toEqual(range(4));
});

test("a shared queue runs bound callbacks in their own tasks", async () => {
  const [app, limit, queued] = [rig.app(), queue(), gate()];
  let count = 0;
  const send = app.step("send", () => queued.opened);
  const job = app.task("queued", async () => {
    const sent = limit(AsyncResource.bind(async () => void (await send())));
    if (++count === 2) queued.open();
    await sent;
  });
  rig.serve(app);
  const first = await job.start();
  await until(() => count === 1);
  for (const task of [first, await job.start()]) {
    await rig.result(task);
    expect((await rig.client.journal(task.id)).entries).toMatchObject([{ step: "send-1" }]);
  }
});

test("a queue that keeps the context of a finished task fails the next with the rewrite", async () => {
  const app = rig.app();
  const send = app.step("send", () => "sent");
  let run: ReturnType<typeof AsyncLocalStorage.snapshot> | undefined;
  const job = app.task("stale", () => {
    run ??= AsyncLocalStorage.snapshot();
    return run(() => send());
  });
  rig.serve(app);
  await rig.result(job.start());
  await expect(job.start().result()).rejects.toThrow("AsyncLocalStorage.bind(callback)");
});

test("local steps see the caller's AsyncLocalStorage values", async () => {
  const app = rig.app();
  const tenant = new AsyncLocalStorage<string>();
  const read = () => tenant.getStore();
  const named = app.step("read", read, { effect: "irreversible" });
  const job = app.task("tenants", () =>
    Promise.all([tenant.run("a", () => runStep("closure", read)), tenant.run("b", () => named())]),
  );
  rig.serve(app);
  expect(await rig.result(job.start())).toEqual(["a", "b"]);
});

test.each(["void", "forEach"])(
  "a call that returning would drop is an error (%s)",
  async (style) => {
    const app = rig.app();
    const body = vi.fn();
    const pay = app.step("pay", body, { approval: true });
    const job = app.task(`forgetful-${style}`, () => {
      if (style === "void") void pay();
      else {
        [1].forEach(async () => {
          await pay();
        });
      }
    });
    rig.serve(app);
    await expect(job.start().result()).rejects.toThrow(/without awaiting pay-1/);
    expect(body).not.toHaveBeenCalled();
  },
);

test("a call that waits for a retry is not dropped silently, unless it lost a race", async () => {
  const app = rig.app();
  const retry = { max_attempts: 2, backoff: "1h" };
  const flaky = app.step("flaky", () => Promise.reject(new Error("down")), { retry });
  const helper = async () => void (await flaky());
  const job = app.task("retrying", async ({ isRaced }: { isRaced: boolean }) => {
    await (isRaced ? Promise.race([helper(), sleep(1)]) : void helper());
  });
  rig.serve(app);
  await rig.result(job.start({ isRaced: true }));
  await expect(job.start({ isRaced: false }).result()).rejects.toThrow(/without awaiting flaky-1/);
});
