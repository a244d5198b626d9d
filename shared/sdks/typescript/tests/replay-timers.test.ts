// Native timers around durable calls.

import { stat } from "node:fs/promises";
import { setTimeout as delay } from "node:timers/promises";
import { expect, test, vi } from "vitest";
import { CallCancelled, call, Permanent, runStep, sleep, waitForSignal } from "../src/index.js";
import { runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { gate } from "./rig.js";

const rig = new FunctionRig();
const UNCACHED = { cache: { functions: 0 } };

const SIGNALS: Record<string, (ms: number) => AbortSignal> = {
  timeout: (ms) => AbortSignal.timeout(ms),
  any: (ms) => AbortSignal.any([new AbortController().signal, AbortSignal.timeout(ms)]),
  controller: (ms) => {
    const controller = new AbortController();
    setTimeout(() => controller.abort(), ms);
    return controller.signal;
  },
};

async function stepsOf(task: string): Promise<string[]> {
  return (await rig.client.journal(task)).entries.map(({ step }) => step);
}

test.each([
  ["timeout", 1000],
  ["any", 0],
  ["controller", 0],
])("a signal (%s) cancels a call that awaits approval (cache: %i)", async (kind, functions) => {
  const app = rig.app();
  const body = vi.fn();
  const pay = app.step("pay", body, { approval: true });
  const job = app.task(`late-${kind}`, async () => {
    const error = await pay({}, { signal: SIGNALS[kind]?.(600) }).catch((it) => it);
    return [error instanceof CallCancelled, await waitForSignal("go")];
  });
  const task = await job.start();
  rig.serve(app, { cache: { functions } });
  await rig.suspended(task.id, "signal.go-1");
  await expect(rig.client.answer({ task: task.id, step: "pay-1" }, "approve")).rejects.toThrow();
  await task.signal("go", 1);
  expect(await rig.result(task)).toEqual([true, 1]);
  expect(body).not.toHaveBeenCalled();
});

test("a race against a timer withdraws an approval, until the call is awaited again", async () => {
  const app = rig.app();
  const body = vi.fn(() => "paid");
  const pay = app.step("pay", body, { approval: true });
  const job = app.task("reminded", async () => {
    const payment = pay();
    return [
      await Promise.race([payment, delay(400, "late")]),
      await waitForSignal("go"),
      await payment,
    ];
  });
  const task = await job.start();
  rig.serve(app, UNCACHED);
  await rig.suspended(task.id, "signal.go-1");
  expect((await rig.client.journal(task.id)).open).toEqual(["signal.go-1"]);
  await task.signal("go", 1);
  await rig.answer(task.id, "pay-2", "approve");
  expect(await rig.result(task)).toEqual(["late", 1, "paid"]);
  expect(body).toHaveBeenCalledTimes(1);
});

test("a timer with unref() cannot cancel a call", async () => {
  const app = rig.app();
  const job = app.task("background", () => {
    const controller = new AbortController();
    setTimeout(() => controller.abort(), 1).unref();
    const slow = () => delay(200);
    return runStep("slow", slow, { signal: controller.signal });
  });
  await expect(runTask(job)).rejects.toThrow("remove unref()");
});

test.each(["irreversible", "idempotent"] as const)(
  "a race against a timer withdraws an approval that the lease requires (%s)",
  async (effect) => {
    const app = rig.app();
    const body = vi.fn(() => "paid");
    const pay = app.step(`pay-${effect}`, body, { effect });
    const job = app.task(`leased-${effect}`, async () => {
      const payment = pay();
      const first = await Promise.race([payment, delay(400, "late")]);
      await waitForSignal("go");
      return [first, await payment];
    });
    const task = await job.start({}, { lease: { approve: [effect] } });
    rig.serve(app, UNCACHED);
    await rig.suspended(task.id, "signal.go-1");
    expect((await rig.client.journal(task.id)).open).toEqual(["signal.go-1"]);
    await task.signal("go");
    await rig.answer(task.id, `${pay.name}-2`, "approve");
    expect(await rig.result(task)).toEqual(["late", "paid"]);
    expect(body).toHaveBeenCalledOnce();
  },
);

test.each([
  ["idempotent", 1000],
  ["irreversible", 0],
] as const)(
  "a failed %s call is not withdrawn by a timer (cache: %i)",
  async (effect, functions) => {
    const app = rig.app();
    const body = () => Promise.reject(new Error("no response"));
    const retry = { max_attempts: 2, backoff: "1m" };
    const send = app.step(`send-${effect}`, body, { effect, retry });
    const job = app.task(`started-${effect}`, async () => {
      const sending = send();
      await Promise.race([sending, delay(400)]);
      await waitForSignal("go");
      return sending;
    });
    const task = await job.start();
    rig.serve(app, { cache: { functions } });
    await rig.suspended(task.id, "signal.go-1");
    expect((await rig.client.journal(task.id)).open).toEqual([`${send.name}-1`, "signal.go-1"]);
  },
);

test("a race against a timer withdraws the approval of a call by name", async () => {
  const app = rig.app();
  const pay = app.step("pay", () => 1, { approval: true });
  const job = app.task("foreign", async () => {
    await Promise.race([call(pay.name), delay(400)]);
    await waitForSignal("go");
  });
  const task = await job.start();
  rig.serve(app);
  await rig.suspended(task.id, "signal.go-1");
  expect((await rig.client.journal(task.id)).open).toEqual(["signal.go-1"]);
});

test("a timeout that fails the function withdraws the approval", async () => {
  const app = rig.app();
  const pay = app.step("pay", () => "paid", { approval: true });
  const timeout = () => delay(400).then(() => Promise.reject(new Permanent("too late")));
  const job = app.task("impatient", () => Promise.race([pay(), timeout()]));
  const task = await job.start();
  rig.serve(app, UNCACHED);
  await expect(task.result()).rejects.toThrow("too late");
  expect((await rig.client.journal(task.id)).open).toEqual([]);
});

test("a timer that won against a running step wins on replay", async () => {
  const app = rig.app();
  const release = gate();
  const winners: unknown[] = [];
  const job = app.task("raced", async () => {
    const slow = runStep("slow", () => release.opened.then(() => "step"));
    winners.push(await Promise.race([slow, delay(150, "timer")]));
    release.open();
    await slow;
    await waitForSignal("go");
  });
  const task = await job.start();
  rig.serve(app, UNCACHED);
  await rig.suspended(task.id, "signal.go-1");
  await task.signal("go");
  await rig.result(task);
  expect(winners).toEqual(["timer", "timer"]);
});

test("branches that sleep for random times are observed in the same order", async () => {
  const app = rig.app();
  const orders: string[][] = [];
  const job = app.task("jitter", async () => {
    const order: string[] = [];
    orders.push(order);
    const branch = async (n: number) => {
      await delay(Math.random() * 90);
      order.push(`woke ${n}`, `${n} got ${await runStep("work", () => n)}`);
    };
    await Promise.all([0, 1, 2].map(branch));
    await waitForSignal("go");
  });
  const task = await job.start();
  rig.serve(app, UNCACHED);
  await rig.suspended(task.id, "signal.go-1");
  await task.signal("go");
  await rig.result(task);
  expect(orders[1]).toEqual(orders[0]);
  expect(orders[0]).toEqual(expect.arrayContaining(["0 got 0", "1 got 1", "2 got 2"]));
});

test("a cleared timer is not recorded", async () => {
  const app = rig.app();
  const job = app.task("free", async () => {
    const guard = setTimeout(() => {}, 60_000);
    await runStep("slow", () => delay(30));
    clearTimeout(guard);
    await waitForSignal("go");
  });
  const task = await job.start();
  rig.serve(app, UNCACHED);
  await rig.suspended(task.id, "signal.go-1");
  await task.signal("go");
  await rig.result(task);
  expect(await stepsOf(task.id)).toEqual(["slow-1", "signal.go-1"]);
});

test.each([0, 1])(
  "a short timer that won before a suspension wins on replay (%i)",
  async (steps) => {
    const app = rig.app();
    const job = app.task(`won-${steps}`, async () => {
      if (steps > 0) await runStep("first", () => 1);
      const signal = waitForSignal("go");
      return [await Promise.race([signal, delay(90, "late")]), await signal];
    });
    const task = await job.start();
    rig.serve(app, UNCACHED);
    await rig.suspended(task.id, "signal.go-1");
    await task.signal("go", 1);
    expect(await rig.result(task)).toEqual(["late", 1]);
  },
);

test("a long timer frees the slot, and clearing it cancels its call", async () => {
  const app = rig.app();
  const job = app.task("cleared", async () => {
    const stop = new AbortController();
    const waiting = delay(3_600_000, "timer", { signal: stop.signal }).catch(() => "cleared");
    await waitForSignal("stop");
    stop.abort();
    return [await waiting, await waitForSignal("go")];
  });
  const task = await job.start();
  rig.serve(app, UNCACHED);
  await rig.suspended(task.id, "signal.stop-1");
  expect((await rig.client.journal(task.id)).open).toHaveLength(2);
  await task.signal("stop");
  await rig.suspended(task.id, "signal.go-1");
  expect((await rig.client.journal(task.id)).open).toEqual(["signal.go-1"]);
  await task.signal("go", 1);
  expect(await rig.result(task)).toEqual(["cleared", 1]);
});

test("a timer that only the first run sets does not fire another one", async () => {
  const app = rig.app();
  let runs = 0;
  const job = app.task("library", async () => {
    if (runs++ === 0) setTimeout(() => {}, 300);
    return Promise.race([waitForSignal("go"), delay(3_600_000, "timed out")]);
  });
  const task = await job.start();
  rig.serve(app, UNCACHED);
  await vi.waitUntil(() => runs === 2, 20_000);
  await task.signal("go", "signal");
  expect(await rig.result(task)).toBe("signal");
});

test("outside a task, the patched globals behave as before", async () => {
  expect(() => AbortSignal.timeout(-1)).toThrow(RangeError);
  await expect(Promise.all(1 as never)).rejects.toThrow(TypeError);
  expect([Promise.race.name, Promise.race([1]).constructor]).toEqual(["race", Promise]);
  await expect(delay(60_000, 0, { signal: AbortSignal.timeout(1) })).rejects.toMatchObject({
    cause: { name: "TimeoutError" },
  });
});

test("a timer that loses a race does not keep the process alive", async () => {
  let timer: NodeJS.Timeout | undefined;
  const timeout = () =>
    new Promise((resolve) => {
      timer = setTimeout(resolve, 3_600_000);
    });
  await runTask(rig.app().task("leak", () => Promise.race([runStep("quick", () => 1), timeout()])));
  expect(timer?.hasRef()).toBe(false);
});

test("a new short timeout does not fire because another entry is waiting", async () => {
  const app = rig.app();
  const job = app.task("backlog", async () => {
    const other = waitForSignal("second");
    await waitForSignal("first");
    const timeout = AbortSignal.timeout(100);
    await other;
    const isAborted = timeout.aborted;
    await waitForSignal("go");
    return isAborted;
  });
  const task = await job.start();
  for (const names of [["first", "second"], ["go"]]) {
    const stop = rig.serve(app);
    await rig.suspended(task.id, `signal.${names.at(-1)}-1`);
    await stop();
    for (const name of names) await task.signal(name);
  }
  rig.serve(app);
  expect(await rig.result(task)).toBe(false);
});

test.each([
  ["other arguments", 2, true, false],
  ["the same arguments, made later", 1, true, false],
  ["the same arguments, made at once", 1, false, false],
  ["other arguments, and a signal that was already aborted", 2, true, true],
])(
  "a call that was cancelled before it was sent is rejected at once, before one with %s",
  async (name, next, isLater, isAborted) => {
    const app = rig.app();
    const work = app.step("work", (_: { n: number }) => "worked");
    const job = app.task(`unsent-${name.length}`, async () => {
      if (next === 2) await stat("."); // After I/O, calls are matched by their arguments.
      const controller = new AbortController();
      if (isAborted) controller.abort();
      const first = work({ n: 1 }, { signal: controller.signal }).catch(() => "cancelled");
      controller.abort();
      const nap = sleep(1).then(() => "slept");
      const winner = Promise.race([nap, first]);
      if (isLater) await nap;
      await work({ n: next });
      await waitForSignal("go");
      return winner;
    });
    const task = await job.start();
    rig.serve(app, UNCACHED);
    await rig.suspended(task.id, "signal.go-1");
    await task.signal("go");
    expect(await rig.result(task)).toBe("cancelled");
    expect((await stepsOf(task.id)).filter((id) => id.startsWith("work"))).toEqual(["work-2"]);
  },
);
