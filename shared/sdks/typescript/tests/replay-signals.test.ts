// Each signal reaches the code once and in order, however its wait is raced.

import { expect, test } from "vitest";
import { race, sleep, waitForSignal } from "../src/index.js";
import { after, crashAtEveryBoundary, runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { until } from "./rig.js";

const rig = new FunctionRig();
const UNCACHED = { cache: { functions: 0 } };

const receive = async () => await waitForSignal<number>("x");
const receiveIndirectly = async () => await receive();

/** Each waits for a signal, or returns `undefined` when `other` wins. */
const RACES: Record<string, (other: Promise<undefined>) => Promise<number | undefined>> = {
  bare: (other) => Promise.race([waitForSignal<number>("x"), other]),
  mapped: (other) => Promise.race([waitForSignal<number>("x").then(Number).finally(Date), other]),
  "race()": (other) => race(receiveIndirectly, () => other),
  nested: (other) =>
    Promise.any([Promise.all([waitForSignal<number>("x")]).then(([n]) => n), other]),
  aborted: async (other) => {
    const losers = new AbortController();
    const wait = waitForSignal<number>("x", { signal: losers.signal });
    return Promise.race([wait, other]).finally(() => losers.abort());
  },
};

test.each(Object.entries(RACES))(
  "a wait that lost its race (%s) takes no signal",
  async (name, receiveBefore) => {
    const app = rig.app();
    const job = app.task(`race-${name.length}-${name[0]}`, async () => {
      const received: number[] = [];
      for (let round = 0; received.length < 3; round++) {
        const n = await receiveBefore(sleep(round < 2 ? 1 : "1h").then(() => undefined));
        if (n !== undefined) received.push(n);
        if (round === 1) await waitForSignal("resume");
      }
      return received;
    });
    const task = await job.start();
    rig.serve(app, UNCACHED);
    await rig.suspended(task.id, "signal.resume-1");
    for (const n of [1, 2]) await task.signal("x", n);
    await task.signal("resume");
    await task.signal("x", 3);
    expect(await rig.result(task)).toEqual([1, 2, 3]);
  },
);

test("a wait can be raced repeatedly, and awaited after another wait", async () => {
  const app = rig.app();
  const job = app.task("again", async () => {
    const first = waitForSignal("x").then((n) => `first ${n}`);
    for (const _ of [1, 2]) await Promise.race([first, sleep(1)]);
    return [await waitForSignal("x"), await first];
  });
  const task = await job.start();
  rig.serve(app, UNCACHED);
  await rig.suspended(task.id, "signal.x-2");
  for (const n of [1, 2]) await task.signal("x", n);
  expect(await rig.result(task)).toEqual([1, "first 2"]);
});

test("waits for different names in one race keep both signals", async () => {
  const app = rig.app();
  const next = () => Promise.race([waitForSignal("a"), waitForSignal("b")]);
  const task = await app
    .task("either", async () => [await next(), await next(), await next()])
    .start();
  for (const [name, n] of [
    ["a", 1],
    ["b", 2],
    ["b", 3],
  ] as const)
    await task.signal(name, n);
  rig.serve(app, UNCACHED);
  expect(await rig.result(task)).toEqual([1, 2, 3]);
});

test("concurrent waits, and one that is awaited later, receive signals in order", async () => {
  const app = rig.app();
  const job = app.task("several", async () => {
    const later = waitForSignal("x");
    later.catch(() => {});
    return [await Promise.all([waitForSignal("x"), waitForSignal("x")]), await later];
  });
  const task = await job.start();
  for (const n of [1, 2, 3]) await task.signal("x", n);
  rig.serve(app);
  expect(await rig.result(task)).toEqual([[1, 2], 3]);
});

test("a returned signal skips a wait that allows other senders", async () => {
  const app = rig.app();
  const job = app.task("senders", async () => {
    await Promise.race([waitForSignal("x"), sleep(1)]);
    await waitForSignal("resume");
    const named = waitForSignal("x", { by: "user:ana", timeout: 50 });
    return [await named.catch((error) => error.name), await waitForSignal("x")];
  });
  const task = await job.start();
  rig.serve(app, UNCACHED);
  await rig.suspended(task.id, "signal.resume-1");
  await task.signal("x", 1);
  await task.signal("resume");
  expect(await rig.result(task)).toEqual(["Expired", 1]);
});

test("abandoned waits do not accumulate", async () => {
  const app = rig.app();
  const job = app.task("idle", async () => {
    for (const ms of [1, 1, 1, "1h"]) await Promise.race([waitForSignal("x"), sleep(ms)]);
  });
  const task = await job.start();
  rig.serve(app);
  await rig.suspended(task.id, "sleep-4");
  expect((await rig.client.journal(task.id)).open).toEqual(["signal.x-4", "sleep-4"]);
  await task.signal("x");
  await rig.result(task);
});

test("a wait that is aborted before it is read returns its signal", async () => {
  const app = rig.app();
  const job = app.task("unread", async () => {
    const stop = new AbortController();
    const unread = waitForSignal("x", { signal: stop.signal });
    await sleep(1);
    stop.abort();
    return [await waitForSignal("x"), await unread.catch((error) => error.name)];
  });
  const task = await job.start();
  await task.signal("x", 1);
  rig.serve(app, UNCACHED);
  expect(await rig.result(task)).toEqual([1, "CallCancelled"]);
});

test.each(["fresh", "hoisted"])("signals of two names arrive in order (%s wait)", async (style) => {
  const app = rig.app();
  const job = app.task(`ordered-${style}`, async () => {
    const hoisted = style === "hoisted" ? waitForSignal("stop") : undefined;
    const received: unknown[] = [];
    while (!received.includes("stop")) {
      received.push(await Promise.race([hoisted ?? waitForSignal("stop"), waitForSignal("msg")]));
      if (received.length === 2) await sleep(1);
    }
    await sleep(1);
    return received;
  });
  const msg = [1, 2, 3].map((n) => after(n, n));
  const late = app.task(`late-${style}`, () =>
    sleep("1h").then(() => job.body({} as never, {} as never)),
  );
  const scenario = { signals: { msg, stop: [after(4, "stop")] } };
  expect((await crashAtEveryBoundary(late, {}, scenario)).output).toEqual([1, 2, 3, "stop"]);
  const task = await job.start();
  for (const n of [1, 2, 3]) await task.signal("msg", n);
  // Signals within one millisecond have no order.
  const sentAt = Date.now();
  await until(() => Date.now() > sentAt);
  await task.signal("stop", "stop");
  rig.serve(app, UNCACHED);
  expect(await rig.result(task)).toEqual([1, 2, 3, "stop"]);
});

test.each<[string, (inbox: unknown[]) => (n: unknown) => unknown]>([
  ["an expression", (inbox) => (n) => inbox.push(n)],
  [
    "a block",
    (inbox) => (n) => {
      inbox.push(n);
    },
  ],
])("the callback of a lost wait takes no signal, if it is %s", async (_, callbackOf) => {
  const job = rig.app().task("callback", async () => {
    const inbox: unknown[] = [];
    await Promise.race([waitForSignal("x").then(callbackOf(inbox)), sleep("1s")]);
    await sleep("1m");
    return [inbox, await waitForSignal("x")];
  });
  const scenario = { signals: { x: [after("4s", 1)] } };
  expect((await crashAtEveryBoundary(job, {}, scenario)).output).toEqual([[], 1]);
});

test.each(["shared", "fresh", "none"])(
  "callbacks with %s state see each signal once",
  async (state) => {
    const job = rig.app().task("rounds", async () => {
      const received: unknown[] = [];
      for (let round = 0; round < 4; round++) {
        const own: unknown[] = state === "shared" ? received : [];
        const wait = waitForSignal("x");
        const member =
          state === "none"
            ? wait.then((n) => [n])
            : wait.then((n) => {
                own.push(n);
              });
        const result = await Promise.race([member, sleep("1m")]);
        if (state !== "shared") received.push(...(result ?? own));
        await sleep("1m");
      }
      return received;
    });
    const scenario = { signals: { x: [after("90s", 1), after("200s", 2)] } };
    expect((await crashAtEveryBoundary(job, {}, scenario)).output).toEqual([1, 2]);
  },
);

test.each([undefined, "stop"])(
  "a helper that sets a flag and returns %s still runs after its race",
  async (result) => {
    const app = rig.app();
    const notify = app.step("notify", () => {});
    const job = app.task("helper-flag", async () => {
      let isStopped = false;
      let rounds = 0;
      const stop = (async () => {
        await waitForSignal("stop");
        await notify();
        isStopped = true;
        return result;
      })();
      await Promise.race([stop, sleep("1s")]);
      for (; !isStopped && rounds < 8; rounds++) await sleep("2s");
      return rounds;
    });
    const scenario = { signals: { stop: [after("4s", null)] } };
    expect((await crashAtEveryBoundary(job, {}, scenario)).output).toBe(2);
  },
);

/** The signals arrive between the races of `rounds`. */
const BETWEEN = { signals: { x: [after("90s", 1), after("100s", 2), after("450s", 3)] } };

async function rounds(next: () => Promise<unknown>): Promise<unknown[]> {
  const received: unknown[] = [];
  for (let round = 0; round < 6; round++) {
    const result = await next();
    if (result !== undefined) received.push(result);
    await sleep("1m");
  }
  return received;
}

test("a helper that loses race() leaves its signal to the next wait", async () => {
  const next = () => race(receiveIndirectly, () => sleep("1m"));
  const job = rig.app().task("withdrawn", () => rounds(next));
  expect((await crashAtEveryBoundary(job, {}, BETWEEN)).output).toEqual([1, 2, 3]);
});

const manual = () =>
  new Promise((resolve) => {
    void waitForSignal("x").then(resolve);
    void sleep("1m").then(resolve);
  });

test.each<[string, () => Promise<unknown>, object]>([
  ["has taken a signal", () => Promise.race([receive(), sleep("1m")]), BETWEEN],
  ["is still waiting", () => Promise.race([receiveIndirectly(), sleep("1m")]), {}],
  ["is a callback", manual, {}],
])("waiting again is refused if the loser of a native race %s", async (_, next, scenario) => {
  const job = rig.app().task("abandoned", () => rounds(next));
  await expect(runTask(job, {}, scenario)).rejects.toThrow("Only race() and timeout() withdraw");
});

test("a helper that is raced again keeps its signal", async () => {
  const job = rig.app().task("kept", async () => {
    const first = receive();
    await Promise.race([first, sleep("1m")]);
    return [await Promise.race([first, sleep("1m")]), await receive()];
  });
  expect((await crashAtEveryBoundary(job, {}, BETWEEN)).output).toEqual([1, 2]);
});
