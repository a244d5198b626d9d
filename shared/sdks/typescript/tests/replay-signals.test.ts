// Each signal reaches the code once and in order, however its wait is raced.

import { expect, onTestFinished, test, vi } from "vitest";
import { sleep, waitForSignal } from "../src/index.js";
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
  helpers: (other) => Promise.race([receiveIndirectly(), other]),
  nested: (other) => Promise.any([Promise.all([receive()]).then(([n]) => n), other]),
  manual: (other) =>
    new Promise((resolve) => {
      void waitForSignal<number>("x").then((n) => resolve(n));
      void other.then(resolve);
    }),
  aborted: async (other) => {
    const race = new AbortController();
    const wait = waitForSignal<number>("x", { signal: race.signal });
    return Promise.race([wait, other]).finally(() => race.abort());
  },
};

test.each(Object.entries(RACES))(
  "a wait that lost its race (%s) takes no signal",
  async (name, race) => {
    const app = rig.app();
    const job = app.task(`race-${name}`, async () => {
      const received: number[] = [];
      for (let round = 0; received.length < 3; round++) {
        const n = await race(sleep(round < 2 ? 1 : "1h").then(() => undefined));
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

test("a callback that sets a flag still runs after its race", async () => {
  const job = rig.app().task("flag", async () => {
    let isStopped = false;
    let rounds = 0;
    await Promise.race([
      waitForSignal("stop").then(() => {
        isStopped = true;
      }),
      sleep("1s"),
    ]);
    for (; !isStopped && rounds < 8; rounds++) await sleep("2s");
    return rounds;
  });
  const scenario = { signals: { stop: [after("4s", null)] } };
  expect((await crashAtEveryBoundary(job, {}, scenario)).output).toBe(2);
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

test.each([undefined, true, "stop"])(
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

async function rounds<T>(next: (round: number) => Promise<T>): Promise<T[]> {
  const received: T[] = [];
  for (let round = 0; round < 7; round++) {
    const result = await Promise.race([next(round), sleep("1m")]);
    if (result !== undefined) received.push(result as T);
    await sleep("1m");
  }
  return received;
}

const HELPERS: Record<string, [() => Promise<unknown>, unknown[]]> = {
  payload: [receiveIndirectly, [1, 2, 3]],
  boolean: [async () => (await receive()) > 1, [false, true, true]],
  label: [() => (async () => void (await receive()))().then(() => "x"), ["x", "x", "x"]],
  pair: [async () => [await receive(), await receive()], [[1, 2]]],
};

test.each(Object.entries(HELPERS))(
  "an abandoned helper (%s) passes its signal on",
  async (_, [helper, expected]) => {
    const job = rig.app().task("abandoned", () => rounds(helper));
    expect((await crashAtEveryBoundary(job, {}, BETWEEN)).output).toEqual(expected);
  },
);

test("a helper that returns nothing consumes its signal, with a warning if it is called again", async () => {
  const warn = vi.spyOn(console, "warn").mockImplementation(() => {});
  onTestFinished(() => warn.mockRestore());
  const job = rig.app().task("collect", async () => {
    const received: number[] = [];
    await rounds(async () => void received.push(await receive()));
    return received;
  });
  expect((await runTask(job, {}, BETWEEN)).output).toEqual([1, 2, 3]);
  expect(warn).toHaveBeenCalledWith(expect.stringContaining("returned nothing"));
});

test("a helper that is raced again keeps its signal", async () => {
  const job = rig.app().task("kept", async () => {
    const first = receive();
    await Promise.race([first, sleep("1m")]);
    await sleep("35s");
    return [await Promise.race([first, sleep("1m")]), await receive()];
  });
  expect((await crashAtEveryBoundary(job, {}, BETWEEN)).output).toEqual([1, 2]);
});

test("the calls of an abandoned helper run once for each signal", async () => {
  const app = rig.app();
  const acknowledged: number[] = [];
  const acknowledge = app.step("acknowledge", ({ n }: { n: number }) => acknowledged.push(n));
  const next = async () => {
    const n = await receive();
    await null;
    const count = await acknowledge({ n });
    await waitForSignal("confirm");
    return [n, count];
  };
  const job = app.task("acknowledged", async () => {
    await Promise.race([next(), sleep(1)]);
    await waitForSignal("resume");
    return [await Promise.race([next(), sleep("1h")]), await next()];
  });
  const task = await job.start();
  rig.serve(app, UNCACHED);
  await rig.suspended(task.id, "signal.resume-1");
  for (const n of [1, 2]) await task.signal("x", n);
  await rig.suspended(task.id, "signal.confirm-1");
  await task.signal("resume");
  await rig.suspended(task.id, "sleep-2");
  for (const _ of [1, 2]) await task.signal("confirm");
  expect(await rig.result(task)).toEqual([
    [1, 1],
    [2, 2],
  ]);
  expect(acknowledged).toEqual([1, 2]);
});

test("a signal that would be handled twice fails the task", async () => {
  const app = rig.app();
  const store = app.step("store", (input: { n: number; round: number }) => input);
  const changed = app.task("changed", () =>
    rounds(async (round) => await store({ n: await receive(), round })),
  );
  await expect(runTask(changed, {}, BETWEEN)).rejects.toThrow("already called store");
  const reread = app.task("reread", async () => {
    const first = receive();
    await Promise.race([first, sleep("1m")]);
    await sleep("35s");
    return [await receive(), await first];
  });
  await expect(runTask(reread, {}, BETWEEN)).rejects.toThrow("a later wait had received it too");
});
