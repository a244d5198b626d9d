// Code belongs to an app: its queue, names and schedules, and the process in which its steps run.

import { AsyncLocalStorage } from "node:async_hooks";
import { expect, test } from "vitest";
import { App, type AppOptions, call, type StepOptions } from "../src/index.js";
import { runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { gate, until } from "./rig.js";

const rig = new FunctionRig();
const REPLAYING = { cache: { functions: 0 } };
const account = new AsyncLocalStorage<string>();

function appWith(options: AppOptions): App {
  return new App({ url: rig.server.url, ...options });
}

test.each<[AppOptions, string]>([
  [{ queue: "payments" }, "payments"],
  [{ name: "billing" }, "billing"],
  [{ name: "shop", queue: "orders" }, "orders"],
])("an app with %j serves %s", async (options, queue) => {
  const app = appWith(options);
  const step = app.step(`step-${queue}`, () => queue);
  const job = app.task(`job-${queue}`, () => step());
  rig.serve(app);
  expect(await rig.online(job.name)).toMatchObject({ queues: [queue] });
  expect(await rig.result(job.start())).toBe(queue);
  expect(await rig.result(rig.client.start(step))).toBe(queue);
});

test("a worker with another app's name on the same queue is refused", async () => {
  const [first, second] = ["first", "second"].map((name) => {
    const app = appWith({ name, queue: "contested" });
    app.task("contested", () => name);
    return app;
  }) as [App, App];
  rig.serve(first);
  await rig.online("contested");
  await expect(second.serve()).rejects.toMatchObject({ status: 409 });
});

test("a deployment without a `cron` deletes its schedule", async () => {
  const deploy = (build: string, options: object) => {
    const app = appWith({ name: "reports", build });
    app.task("nightly", () => {}, options);
    return rig.serve(app);
  };
  const isListed = async () =>
    (await rig.client.schedules()).some(({ name }) => name === "reports.nightly");
  const stop = deploy("1", { cron: "0 3 * * *" });
  await until(isListed);
  await stop();
  deploy("2", {});
  await until(async () => !(await isListed()));
});

test.each<[string, Omit<StepOptions, "undo" | "sensitive">]>([
  ["approval", { approval: true }],
  ["retry", { retry: { backoff: "50ms" } }],
  ["concurrency", { concurrency: 1 }],
  ["rate", { rate: { limit: 1, per: "100ms" } }],
])("a step sees its caller's context after waiting for its %s", async (name, options) => {
  const app = rig.app();
  const read = app.step(
    `read-${name}`,
    (_: object, { number }) => {
      if (options.retry && number === 1) throw new Error("try again");
      return account.getStore();
    },
    options,
  );
  const accounts = ["a", "b", "c"];
  const job = app.task(`context-${name}`, () =>
    Promise.all(accounts.map((it, index) => account.run(it, () => read({ index })))),
  );
  const approvals = options.approval ? { [read.name]: "approve" as const } : {};
  expect((await runTask(job, undefined, { approvals })).output).toEqual(accounts);
  const stop = rig.serve(app, REPLAYING);
  const task = await job.start();
  if (options.approval) {
    await rig.suspended(task.id, `${read.name}-3`);
    await stop();
    for (const number of [1, 2, 3]) await rig.answer(task.id, `${read.name}-${number}`, "approve");
    rig.serve(app);
  }
  expect(await rig.result(task)).toEqual(accounts);
});

test("a step that names a queue, or is called by name, never sees that context", async () => {
  const app = rig.app();
  const read = () => account.getStore() ?? "none";
  const queued = app.step("queued", read, { queue: "default" });
  app.step("named", read);
  const job = app.task("no-context", () =>
    account.run("a", () => Promise.all([queued(), call("queued"), call("named")])),
  );
  rig.serve(app);
  expect(await rig.result(job.start())).toEqual(["none", "none", "none"]);
  expect((await runTask(job)).output).toEqual(["none", "none", "none"]);
});

test("a step stays with its task, even if another worker of the queue has its name", async () => {
  const [own, other] = [rig.app(), rig.app()];
  const step = own.step("shared", (_: object) => "own", { approval: true });
  other.step("shared", () => "other");
  const job = own.task("staying", () => step({}));
  rig.serve(other);
  const stop = rig.serve(own);
  const task = await job.start();
  await rig.suspended(task.id, "shared-1");
  await stop();
  await rig.answer(task.id, "shared-1", "approve");
  rig.serve(own);
  expect(await rig.result(task)).toBe("own");
});

test("another app's step runs on that app's queue", async () => {
  const [mail, shop] = [appWith({ name: "mail" }), appWith({ name: "store" })];
  const send = mail.step("send", () => account.getStore() ?? "mail");
  shop.step("send", () => "store");
  const job = shop.task("ordering", () => account.run("a", () => send()));
  rig.serve(mail);
  rig.serve(shop);
  await rig.online("ordering");
  await until(async () => (await rig.client.workers()).some((it) => it.queues.includes("mail")));
  expect(await rig.result(job.start())).toBe("mail");
});

test("a fan-out runs 16 steps at once, and as many more as the worker has slots", async () => {
  const [app, full] = [rig.app(), gate()];
  let [running, most] = [0, 0];
  const work = app.step("fanned", async (index: number) => {
    most = Math.max(most, ++running);
    if (running === 46) full.open();
    await full.opened;
    running--;
    return account.getStore() === `${index}`;
  });
  const job = app.task("fan-out", () =>
    Promise.all(Array.from({ length: 200 }, (_, it) => account.run(`${it}`, () => work(it)))),
  );
  rig.serve(app, { concurrency: 30 });
  expect(await rig.result(job.start())).toEqual(Array(200).fill(true));
  expect(most).toBe(46);
});
