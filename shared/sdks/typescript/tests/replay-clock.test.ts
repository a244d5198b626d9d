// The time and the random values of a task's own code, and the durations of its waits.

import { randomBytes, randomFillSync, randomInt, randomUUID } from "node:crypto";
import { setTimeout as delay } from "node:timers/promises";
import { expect, test } from "vitest";
import { App, runStep, sleep, sleepUntil, timeout, waitForSignal } from "../src/index.js";
import { crashAtEveryBoundary, ReplayMismatch, replay, runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";

const rig = new FunctionRig();
const taskOf = <T>(body: () => T) => new App().task("job", body);

const clocks = () => [
  Date.now(),
  new Date().toISOString(),
  Date(),
  String(Temporal.Now.instant()),
  String(Temporal.Now.plainDateTimeISO()),
  new Intl.DateTimeFormat("en", { timeStyle: "full" }).format(),
  performance.now(),
  String(process.hrtime.bigint()),
];
const draws = () => [
  Math.random(),
  randomUUID(),
  crypto.randomUUID(),
  randomBytes(16).toString("hex"),
  randomInt(2 ** 47),
];

test("sleepUntil takes a Temporal value", async () => {
  const job = taskOf(() => sleepUntil(Temporal.Now.zonedDateTimeISO("UTC").add({ days: 1 })));
  expect((await runTask(job)).elapsedMs).toBe(86_400_000);
});

test("a replay sees the same values, but another task and a rewind draw new ones", async () => {
  const app = rig.app();
  const runs: Record<string, unknown[][][]> = {};
  const job = app.task("values", async (_: object, { id }) => {
    const seen = [clocks(), draws()];
    await runStep("kept", () => 0);
    await runStep("first", () => 1);
    await delay(3);
    seen.push(clocks(), draws());
    runs[id] = [...(runs[id] ?? []), seen];
    await waitForSignal("go");
  });
  rig.serve(app, { cache: { functions: 0 } });
  const started = Date.now();
  const [one, other] = [await job.start({}), await job.start({})];
  for (const { id } of [one, other]) await rig.suspended(id, "signal.go-1");
  await rig.rewind(other.id, { to: "first-1" });
  for (const task of [one, other]) {
    await rig.suspended(task.id, "signal.go-1");
    await task.signal("go");
    await rig.result(task);
  }
  const [first = [], ...replays] = runs[one.id] ?? [];
  expect(replays).toEqual([first]);
  expect(first[0]?.[0]).toBeGreaterThanOrEqual(started);
  const [before = [], rewound = []] = runs[other.id] ?? [];
  expect(rewound.slice(0, 2)).toEqual(before.slice(0, 2));
  expect(new Set([first[1], first[3], before[1], before[3], rewound[3]].flat()).size).toBe(25);
});

test("the clock moves with sleeps and timers, while a step reads the real one", async () => {
  const job = taskOf(async () => {
    const start = Date.now();
    await sleep("1h");
    const slept = Date.now() - start;
    await delay(60_000);
    const isReal = await runStep("real", async () => {
      const before = performance.now();
      await delay(2);
      return performance.now() > before;
    });
    return [slept, Date.now() - start, isReal];
  });
  expect((await crashAtEveryBoundary(job)).output).toEqual([3_600_000, 3_660_000, true]);
});

test.each<[string, () => unknown]>([
  [
    "read the time",
    () => {
      for (const end = Date.now() + 5; Date.now() < end;);
    },
  ],
  ["getRandomValues()", () => crypto.getRandomValues(new Uint8Array(4))],
  ["randomFillSync()", () => randomFillSync(Buffer.alloc(4))],
])("task code is refused, and a step is not: %s", async (message, body) => {
  await expect(runTask(taskOf(body))).rejects.toThrow(message);
  await runTask(taskOf(() => runStep("real", () => void body())));
});

test.each<[string, (ms: number) => Promise<unknown>]>([
  ["sleep", (ms) => sleep(ms)],
  ["timeout", (ms) => timeout(ms, () => waitForSignal("never"))],
  ["a signal's timeout", (ms) => waitForSignal("never", { timeout: ms })],
  ["setTimeout", (ms) => new Promise((resolve) => setTimeout(resolve, ms))],
  ["a short timer", (ms) => delay(ms / 60_000)],
  ["AbortSignal.timeout", (ms) => waitForSignal("never", { signal: AbortSignal.timeout(ms) })],
])("another duration of %s is a mismatch", async (_, wait) => {
  const waiting = (ms: number) =>
    taskOf(async () => {
      await wait(ms).catch(() => {});
      return runStep("next", () => 1);
    });
  const { journal } = await runTask(waiting(60_000));
  expect(await replay(waiting(60_000), journal)).toMatchObject({ output: 1 });
  await expect(replay(waiting(120_000), journal)).rejects.toThrow(ReplayMismatch);
});

test("dates keep their class outside a task", () => {
  class Day extends Date {}
  expect([new Date().constructor, new Day(5).getTime()]).toEqual([Date, 5]);
  expect([structuredClone(new Date()), new Day()].every((it) => it instanceof Date)).toBe(true);
});
