// `race` and `timeout`, native races around waiting calls, and the branches that a return leaves.

import { setTimeout as delay } from "node:timers/promises";
import { expect, test, vi } from "vitest";
import { App, CallCancelled, Expired, race, sleep, timeout, waitForSignal } from "../src/index.js";
import { after, crashAtEveryBoundary, runTask } from "../src/testing.js";

type Pay = (options?: { signal: AbortSignal }) => Promise<unknown>;

const viaHelper = async (pay: Pay) => [await pay()];
const ignore = () => {};

function define<T>(body: (pay: Pay, release: () => Promise<unknown>) => T) {
  const [app, paid, released] = [new App(), vi.fn(() => "paid"), vi.fn()];
  const pay = app.step("pay", paid, { approval: true, effect: "irreversible" });
  const release = app.step("release", released, { cleanup: true });
  const job = app.task("job", () => body((options) => pay({}, options), release));
  return { job, paid, released };
}

test.each<[string, (pay: Pay) => Promise<unknown>]>([
  [
    "race()",
    (pay) =>
      race(
        () => viaHelper(pay),
        () => sleep("1h"),
      ),
  ],
  ["timeout()", (pay) => timeout("1h", () => viaHelper(pay)).catch(ignore)],
  ["an outer timeout()", (pay) => timeout("1h", () => timeout("1d", () => pay())).catch(ignore)],
  ["Promise.race", (pay) => Promise.race([pay(), sleep("1h")])],
  ["Promise.race and then", (pay) => Promise.race([pay().then(String), delay(3_600_000)])],
  ["Promise.any", (pay) => Promise.any([pay(), sleep("1h")])],
  ["AbortSignal.timeout", (pay) => pay({ signal: AbortSignal.timeout(3_600_000) }).catch(ignore)],
])("a late approval does not run a call that has lost to %s", async (_, attempt) => {
  const { job, paid } = define((pay) => attempt(pay).then(() => sleep("1d")));
  await crashAtEveryBoundary(job, undefined, { approvals: { pay: after("2h", "approve") } });
  expect(paid).not.toHaveBeenCalled();
  await runTask(job, undefined, { approvals: { pay: after("1m", "approve") } });
  expect(paid).toHaveBeenCalledOnce();
});

test("timeout() returns the value, or throws Expired", async () => {
  const { job } = define(async () => [
    await timeout("1h", () => sleep("1m").then(() => "done")),
    await timeout("1m", () => sleep("1h")).catch((error) => error instanceof Expired),
  ]);
  expect(await runTask(job)).toMatchObject({ output: ["done", true], elapsedMs: 120_000 });
});

test("a loser unwinds, and the task completes after its cleanup steps", async () => {
  const errors: unknown[] = [];
  const { job, paid, released } = define((pay, release) => {
    const loser = async () => {
      try {
        await waitForSignal("never");
      } finally {
        await pay().catch((error) => errors.push(error));
        await release();
        await release();
      }
    };
    return race(loser, () => sleep("1m").then(() => "late"));
  });
  expect((await runTask(job)).output).toBe("late");
  expect([paid.mock.calls.length, released.mock.calls.length]).toEqual([0, 2]);
  expect(errors[0]).toBeInstanceOf(CallCancelled);
  await crashAtEveryBoundary(job);
});

test("race() refuses promises, whose calls it could not withdraw", async () => {
  const { job } = define(() => race(sleep(1) as never));
  await expect(runTask(job)).rejects.toThrow("race: expected functions");
});

const later = async (wait: Promise<unknown>, next: () => Promise<unknown>) => {
  await wait;
  await next();
};

test.each<[string, (release: () => Promise<unknown>) => unknown]>([
  ["release-1", (release) => release()],
  ["sleep-1", (release) => later(sleep("1h"), release)],
  ["a timer of 60000 ms", (release) => later(delay(60_000), release)],
])("a task cannot return while a branch waits for %s", async (name, start) => {
  const { job, released } = define((_, release) => void start(release));
  await expect(runTask(job)).rejects.toThrow(`returned without awaiting ${name}`);
  expect(released).not.toHaveBeenCalled();
});

test("a failed Promise.all leaves only bare calls behind, and no code", async () => {
  const failing = (sibling: (release: () => Promise<unknown>) => Promise<unknown>) =>
    define(async (_, release) => {
      const failure = sleep("1m").then(() => Promise.reject(new Error("down")));
      await Promise.all([sibling(release), failure]).catch(ignore);
    }).job;
  const message = "without awaiting sleep-2";
  await expect(runTask(failing((next) => later(sleep("1h"), next)))).rejects.toThrow(message);
  await expect(runTask(failing((next) => sleep("1h").then(next)))).rejects.toThrow(message);
  expect((await runTask(failing(() => sleep("1h")))).status).toBe("completed");
  const lost = define(async (_, release) => {
    const both = async () => Promise.all([1, 2].map(() => later(sleep("1h"), release)));
    await Promise.race([both(), sleep("1m")]);
  });
  expect((await runTask(lost.job)).status).toBe("completed");
});

test("a loser of a native race can be left, but does not excuse another branch", async () => {
  const leaving = (hasOther: boolean) =>
    define(async (_, release) => {
      await Promise.race([later(sleep("1h"), release), sleep("1m")]);
      void later(hasOther ? sleep("2h") : waitForSignal("never"), release).catch(ignore);
    }).job;
  expect((await runTask(leaving(false))).status).toBe("completed");
  await expect(runTask(leaving(true))).rejects.toThrow("without awaiting sleep-3");
});
