// Cleanup after a cancellation or failure, and the interruption of running steps.

import { setTimeout as delay } from "node:timers/promises";
import { expect, onTestFinished, test, vi } from "vitest";
import {
  currentAttempt,
  runStep,
  sleep,
  TaskCancelled,
  uuid,
  waitForSignal,
} from "../src/index.js";
import { runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { gate, until } from "./rig.js";

const rig = new FunctionRig();
const UNCACHED = { cache: { functions: 0 } };
const CLEANUP = "main~cleanup-1";

async function cleanupOf(task: string) {
  await rig.client.wait(task);
  return rig.client.step(task, CLEANUP);
}

test("every branch cleans up once, across the retry of a cleanup step", async () => {
  const app = rig.app();
  const returned: string[] = [];
  const rent = app.step("rent", (item: string) => item);
  const giveBack = app.step(
    "giveBack",
    (item: string) => {
      if (item === "car" && currentAttempt().number === 1) throw new Error("closed");
      returned.push(item);
    },
    { cleanup: true, retry: { max_attempts: 2, backoff: "50ms" } },
  );
  const caught: unknown[] = [];
  const job = app.task("rental", (_, { signal }) =>
    Promise.all(
      ["car", "bike"].map(async (item) => {
        await rent(item);
        try {
          await waitForSignal(item, { signal });
        } catch (error) {
          caught.push(error instanceof TaskCancelled && signal.aborted);
          throw error;
        } finally {
          console.log(`returning the ${item}`);
          await uuid();
          await giveBack(item, { signal });
          await giveBack(`${item} key`);
        }
      }),
    ),
  );
  const task = await job.start();
  rig.serve(app, UNCACHED);
  await rig.suspended(task.id, "signal.bike-1");
  await task.cancel();
  expect(await cleanupOf(task.id)).toMatchObject({ state: "succeeded" });
  expect(returned).toEqual(["bike", "bike key", "car", "car key"]);
  const log = await rig.client.logs(task.id, CLEANUP, { attempt: 2 });
  expect(log.trim().split("\n").sort()).toEqual(["returning the bike", "returning the car"]);
  expect(new Set(caught)).toEqual(new Set([true]));
  await expect(task.result()).rejects.toThrow(TaskCancelled);
});

test.each(["deadline", "native timer"])("cleanup runs after a wait (%s)", async (kind) => {
  const app = rig.app();
  const [rent, work, giveBack] = [vi.fn(), vi.fn(), vi.fn()];
  const steps = [app.step("rent", rent), app.step("work", work)];
  const cleanUp = app.step("giveBack", giveBack, { cleanup: true });
  const job = app.task(`waiting-${kind.length}`, async () => {
    await steps[0]?.();
    try {
      await (kind === "deadline" ? sleep("1h") : delay(3_600_000));
      await steps[1]?.();
    } finally {
      await cleanUp();
    }
  });
  rig.serve(app);
  const task = await job.start({}, kind === "deadline" ? { deadline: "2s" } : {});
  await until(async () => (await rig.client.journal(task.id)).open.some((id) => id !== "rent-1"));
  if (kind !== "deadline") await task.cancel();
  expect(await cleanupOf(task.id)).toMatchObject({ state: "succeeded" });
  expect([rent, work, giveBack].map(({ mock }) => mock.calls.length)).toEqual([1, 0, 1]);
});

test.each(["allSettled", "any"] as const)("Promise.%s passes a cancellation on", async (name) => {
  const app = rig.app();
  const next = vi.fn();
  const release = app.step("release", () => {}, { cleanup: true });
  const job = app.task("swallowing", async () => {
    const wait = sleep("1h");
    try {
      await (name === "any" ? Promise.any([wait]) : Promise.allSettled([wait]));
      next();
    } catch (error) {
      await Promise.allSettled([wait]);
      if (error instanceof TaskCancelled) await release();
    }
    await runStep("unreached", next).catch(() => {});
  });
  const scenario = { cancel: "1m", fakes: { unreached: next }, check: false };
  const { calls, cleanupErrors } = await runTask(job, {}, scenario);
  expect(calls.map((call) => call.name)).toEqual(["release"]);
  expect(cleanupErrors).toEqual([expect.stringContaining("unreached did not run")]);
  expect(next).not.toHaveBeenCalled();
});

test("other calls are refused and reported, even if the code keeps trying", async () => {
  const app = rig.app();
  const body = vi.fn();
  const notify = app.step("notify", body);
  app.step("unused", () => {}, { cleanup: true });
  const job = app.task("stubborn", async () => {
    await waitForSignal("go").catch(() => {});
    for (;;) await notify().catch(() => {});
  });
  const task = await job.start();
  rig.serve(app);
  await rig.suspended(task.id, "signal.go-1");
  await task.cancel();
  expect(JSON.stringify(await cleanupOf(task.id))).toMatch(/notify did not run.*cleanup: true/);
  expect(body).not.toHaveBeenCalled();
});

test.each(["abort", "return"])("an interruptible step stops on %s", async (how) => {
  const app = rig.app();
  const [started, stopped] = [gate(), gate()];
  const talk = app.step(
    "talk",
    async (_, { signal }) => {
      started.open();
      await delay(60_000, null, { signal }).finally(stopped.open);
    },
    { interruptible: true },
  );
  const job = app.task(`chat-${how}`, async () => {
    const stop = new AbortController();
    const reply = talk({}, { signal: stop.signal }).catch((error) => error.name);
    await Promise.race([reply, waitForSignal("stop")]);
    if (how === "return") return "returned";
    stop.abort();
    return reply;
  });
  const warn = vi.spyOn(console, "warn");
  onTestFinished(() => warn.mockRestore());
  const task = await job.start();
  const stopWorker = rig.serve(app);
  await started.opened;
  await task.signal("stop");
  expect(await rig.result(task)).toBe(how === "abort" ? "CallCancelled" : "returned");
  await stopped.opened;
  await stopWorker();
  expect(warn).not.toHaveBeenCalled();
});
