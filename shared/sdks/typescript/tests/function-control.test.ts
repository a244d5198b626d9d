// Operators control durable functions: pause, budgets, undo, rewind, fork and changed code.

import { expect, test, vi } from "vitest";
import {
  call,
  checkpoint,
  continueAsNew,
  Permanent,
  patched,
  runStep,
  waitForSignal,
} from "../src/index.js";
import { FunctionRig } from "./function-rig.js";

const rig = new FunctionRig();

test("a paused function starts no step until it is resumed", async () => {
  const app = rig.app();
  const second = vi.fn(() => "done");
  const job = app.task("paused", async () => {
    await runStep("first", ({ task }) => rig.client.pause(task));
    return runStep("second", second);
  });
  const other = app.task("other", () => "free");
  rig.serve(app, { concurrency: 1 });
  const task = await job.start();
  await rig.suspended(task.id, "second-1");
  expect(await rig.result(other.start())).toBe("free");
  expect(second).not.toHaveBeenCalled();
  await task.resume();
  expect(await rig.result(task)).toBe("done");
});

test("a budget holds the next call until more is granted", async () => {
  const app = rig.app();
  const spend = app.step("spend", (_, attempt) => attempt.addCost({ usd: 1 }));
  const job = app.task("spender", async () => [await spend(), await spend(), await spend()]);
  rig.serve(app);
  const task = await job.start({}, { lease: { limits: { usd: 2 } } });
  expect((await rig.held(task.id)).hold.reason).toBe("limit");
  expect((await task.status()).cost_usd_micros).toBe(2_000_000);
  await rig.client.answer({ task: task.id }, "grant");
  expect(await rig.result(task)).toHaveLength(3);
});

test.each(["irreversible", "idempotent"] as const)(
  "undo receives the %s step's result",
  async (effect) => {
    const app = rig.app();
    const undone: string[] = [];
    const undo = app.step("release", ({ result }: { result: string }) => undone.push(result));
    const book = app.step("book", (item: string) => `${item} booking`, { effect, undo });
    const trip = app.task("trip", async () => [
      await book("car"),
      await book("hotel"),
      await waitForSignal("go"),
    ]);
    rig.serve(app);
    const task = await trip.start();
    await rig.suspended(task.id, "signal.go-1");
    await task.cancel({ mode: "undo" });
    expect((await rig.client.wait(task.id)).state).toBe("cancelled");
    expect(undone).toEqual(["hotel booking", "car booking"]);
    expect((await rig.client.verify(task.id)).ok).toBe(true);
  },
);

test("rewinding 20 turns to turn 12 reruns only the later ones, and repeats no effect", async () => {
  const app = rig.app();
  const turns: number[] = [];
  const send = vi.fn((turn: number) => turn);
  const think = app.step("think", (turn: number) => void turns.push(turn));
  const act = app.step("act", send, { effect: "irreversible" });
  const agent = app.task("agent", async () => {
    for (let turn = 1; turn <= 20; turn++) await think(turn).then(() => act(turn));
    await waitForSignal("end");
  });
  rig.serve(app);
  const task = await agent.start();
  await rig.suspended(task.id, "signal.end-1");
  expect((await rig.rewind(task.id, { to: "think-12" })).effects).toHaveLength(9);
  await task.signal("end");
  await rig.result(task);
  expect(turns.slice(20)).toEqual([12, 13, 14, 15, 16, 17, 18, 19, 20]);
  expect(send).toHaveBeenCalledTimes(20);
});

test("a fork and a correction continue from a recorded call", async () => {
  const app = rig.app();
  const body = vi.fn((n: number) => n + 1);
  const add = app.step("add", body);
  const count = app.task("count", async () => {
    const first = await add(0);
    await checkpoint("counted");
    return add(first);
  });
  rig.serve(app);
  const task = await count.start();
  expect(await rig.result(task)).toBe(2);
  expect(
    await rig.result(rig.client.task(await rig.client.fork(task.id, { from: "counted" }))),
  ).toBe(2);
  await rig.rewind(task.id, { output: { step: "add-1", value: 10 } });
  expect(await rig.result(task)).toBe(11);
  expect(body.mock.calls.map(([n]) => n)).toEqual([0, 1, 1, 10]);
});

function deploy(first: () => unknown) {
  const app = rig.app();
  app.step("echo", (text: string) => text);
  const job = app.task("versioned", async () => [await first(), await waitForSignal("go")][0]);
  return { job, stop: rig.serve(app) };
}

const original = () => call("echo", "old");

/** Starts a task on the original code, wakes it while nothing is deployed, and deploys new code. */
async function upgrade(changed: () => unknown) {
  const { job, stop } = deploy(original);
  const task = await job.start();
  await rig.suspended(task.id, "signal.go-1");
  await stop();
  await task.signal("go");
  return { task, ...deploy(changed) };
}

test.each([
  ["retry", "old"],
  ["keep", "old"],
  ["rewind", "new"],
])("changed arguments block the task until %s", async (remedy, expected) => {
  const { task, stop } = await upgrade(() => call("echo", "new"));
  const { hold } = await rig.held(task.id);
  expect(hold.reason).toBe("replay_mismatch");
  if (remedy === "retry") await stop().then(() => deploy(original));
  if (remedy === "rewind")
    await rig.rewind(task.id, { to: "echo-1" }).then(() => task.signal("go"));
  else await rig.answer(task.id, "main", remedy);
  expect(await rig.result(task)).toBe(expected);
});

test("a removed call blocks the task until it is kept", async () => {
  const { task } = await upgrade(() => "removed");
  await rig.answer(task.id, "main", "keep");
  expect(await rig.result(task)).toBe("removed");
});

test("a version marker lets old and new tasks share a deployment", async () => {
  const { task, job } = await upgrade(() => (patched("v2") ? call("echo", "new") : original()));
  const fresh = job.start();
  await fresh.signal("go");
  expect([await rig.result(task), await rig.result(fresh)]).toEqual(["old", "new"]);
});

test("a step's options apply everywhere unless a call overrides them", async () => {
  const app = rig.app();
  const undo = app.step("repay", () => null);
  const options = { approval: true, effect: "irreversible", undo } as const;
  const pay = app.step("pay", (_, attempt) => Boolean(attempt.effectKey), options);
  const job = app.task(
    "payer",
    async () => (await pay({}, { approval: false })) && call<boolean>("pay"),
  );
  const early = await rig.client.start(pay, {}, { waitForHandlers: true });
  await rig.answer(early.id, "main", "approve");
  rig.serve(app);
  await rig.online("pay");
  const [named, called] = [await rig.client.start<boolean>("pay"), await job.start()];
  await rig.answer(named.id, "main", "approve");
  await rig.answer(called.id, "pay-2", "approve");
  for (const task of [early, named, called, await rig.client.start(pay, {}, { approval: false })]) {
    expect(await rig.result(task)).toBe(true);
  }
});

test("a rewind to the failure reruns a failed child", async () => {
  const app = rig.app();
  const body = vi.fn(async () => "up").mockRejectedValueOnce(new Permanent("down"));
  const child = app.task("fragile", body);
  const parent = app.task("batch", () => child());
  rig.serve(app);
  const task = await parent.start();
  await expect(task.result()).rejects.toThrow(/down/);
  expect((await rig.client.journal(task.id)).entries).toMatchObject([{ status: "failed" }]);
  await rig.rewind(task.id, {});
  expect(await rig.result(task)).toBe("up");
});

test("a continuation keeps its queue and labels", async () => {
  const app = rig.app();
  const job = app.task(
    "mover",
    async ({ n }: { n: number }, { id }) => (n ? continueAsNew({ n: n - 1 }) : id),
    { labels: { team: "default" } },
  );
  rig.serve(app, { queues: ["moved"] });
  const labels = { team: "billing" };
  const last = await rig.result(job.start({ n: 2 }, { queue: "moved", labels }));
  expect((await rig.client.get(last)).labels).toEqual(labels);
});
