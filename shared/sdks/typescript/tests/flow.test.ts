// Flow control, schedules and triggers, against a real server.
// biome-ignore-all lint/suspicious/noTemplateCurlyInString: the server evaluates these templates

import { expect, onTestFinished, test } from "vitest";
import {
  AlreadyRunning,
  Client,
  now,
  QueueFull,
  RateLimited,
  runStep,
  TaskCancelled,
} from "../src/index.js";
import { runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { gate, until } from "./rig.js";

const rig = new FunctionRig();
const limit = async (key: string) =>
  (await rig.client.limits()).limits.find((it) => it.key === key);
const resultOf = ({ task }: { task?: string | null } = {}) =>
  rig.result(rig.client.task(String(task)));

test("a concurrency key comes from an argument", async () => {
  const app = rig.app();
  const { opened, open } = gate();
  const started: string[] = [];
  const push = app.step(
    "push",
    async ({ account }: { account: string }) => {
      started.push(account);
      return opened.then(() => account);
    },
    { concurrency: { key: "account:${{ args.account }}", max: 1 } },
  );
  const job = app.task(
    "push-all",
    () => Promise.all([..."aab"].map((account) => push({ account }))),
    { priority: 5, fairness: "acme" },
  );
  rig.serve(app);
  onTestFinished(open);
  const task = await job.start();
  await until(async () => (await limit("account:a"))?.waiting && started.length > 1);
  expect(started.sort()).toEqual(["a", "b"]);
  await rig.client.changeLimit("account:a", { max: 2 });
  await until(() => started.length === 3);
  open();
  expect(await rig.result(task)).toEqual(["a", "a", "b"]);
});

test("a provider's delay applies to the announced rate key", async () => {
  const app = rig.app();
  const rate = { key: "model", limit: 100, per: "minute", weight: "${{ args.tokens }}" };
  app.step("ask", () => Promise.reject(new RateLimited("slow down", 60_000)), { rate });
  rig.serve(app);
  await rig.online("ask");
  await rig.client.start("ask", { tokens: 7 });
  await until(async () => (await limit("model"))?.backoff_until);
  expect(await limit("model")).toMatchObject({ used: 7 });
});

test("a singleton is skipped, joined or replaced", async () => {
  const job = rig.app().task("single", (_: { account: string }) => {}, {
    singleton: "${{ input.account }}",
    queue: "idle",
  });
  const input = { account: "a" };
  const first = await job.start(input);
  expect((await job.start({ account: "b" })).created).toBe(true);
  const skipped = await job.start(input).catch((error) => error);
  expect(skipped).toBeInstanceOf(AlreadyRunning);
  expect(skipped).toMatchObject({ task: first.id });
  const joined = await job.start(input, { singleton: { key: "a", mode: "join" } });
  expect([joined.id, joined.created]).toEqual([first.id, false]);
  await job.start(input, { singleton: { key: "a", mode: "replace" } });
  await expect(first.result()).rejects.toThrow(TaskCancelled);
});

test("a delayed task starts on time, or expires", async () => {
  const app = rig.app();
  const clock = app.task("clock", now);
  await expect(
    clock.start({}, { start: { in: "10ms", expires: "50ms" } }).result(),
  ).rejects.toThrow(TaskCancelled);
  rig.serve(app);
  const start = new Date(Date.now() + 300);
  expect(+(await rig.result(clock.start({}, { start })))).toBeGreaterThanOrEqual(+start);
});

test("a full queue rejects a task", async () => {
  await rig.client.changeQueue("full", { max_depth: 1 });
  const client = new Client({ url: rig.server.url, patienceMs: 0 });
  const submit = () => client.start("absent", {}, { queue: "full", waitForHandlers: true });
  expect(
    await until(() =>
      submit().then(
        () => undefined,
        (error) => error,
      ),
    ),
  ).toBeInstanceOf(QueueFull);
});

test("options that cannot apply are rejected", async () => {
  const app = rig.app();
  const child = app.task("child", () => 1, { singleton: true, cron: "0 3 * * *" });
  expect((await runTask(app.task("calls", () => child()))).output).toBe(1);
  const delays = app.task("delays", () => child({}, { start: "1h" } as object));
  await expect(runTask(delays)).rejects.toThrow(/`start` does not apply/);
  // @ts-expect-error a closure has no limits
  const closure = app.task("closure", () => runStep("a", () => 1, { concurrency: 1 }));
  await expect(runTask(closure)).rejects.toThrow(/closure cannot have/);
});

test("cron applies a schedule", async () => {
  const app = rig.app();
  const cron = { every: "1s", input: { due: "${{ schedule.time }}" } };
  app.task("tick", ({ due }: { due: string }) => Date.parse(due) % 1000, { cron });
  rig.serve(app);
  expect(await resultOf(await until(async () => (await rig.client.schedules())[0]?.last_run))).toBe(
    0,
  );
  expect((await rig.client.pauseSchedule("tick")).paused).toBe(true);
  expect((await rig.client.resumeSchedule("tick")).paused).toBe(false);
  expect(await rig.client.deleteSchedule("tick")).toBe(true);
});

test("an invalid cron expression stops the worker", async () => {
  const app = rig.app();
  app.task("broken", () => {}, { cron: "61 * * * *" });
  await expect(app.run()).rejects.toThrow(/schedule of task broken.*\/cron/s);
});

test("schedules and triggers start a function", async () => {
  const { client } = rig;
  const app = rig.app();
  app.task("greet", ({ name }: { name: string }) => name);
  rig.serve(app);
  await rig.online("greet");
  const yearly = { cron: "0 0 1 1 *", function: "greet", input: { name: "a" } };
  expect((await client.previewSchedule("yearly", yearly)).next_runs).toHaveLength(5);
  await client.applySchedule("yearly", yearly);
  const range = { from: new Date("2020-06-01"), to: new Date("2021-06-01") };
  const runs = await client.backfillSchedule("yearly", range);
  expect(await Promise.all(runs.map(resultOf))).toEqual(["a"]);
  expect(await resultOf(await client.triggerSchedule("yearly"))).toBe("a");
  expect((await client.schedule("yearly")).starts).toBe("greet");

  await client.applyTrigger("users", {
    exchange: "shop",
    routing_key: "user.*",
    function: "greet",
  });
  expect(await client.triggers()).toMatchObject([{ name: "users" }]);
  expect(await resultOf(await client.sendEvent("users", { name: "b" }))).toBe("b");
  expect(await client.deleteTrigger("users")).toBe(true);
});
