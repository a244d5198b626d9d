// People, completion conditions, checkpoints and operators' commands, for functions.

import { expect, test } from "vitest";
import { waitForSignal } from "../src/index.js";
import { FunctionRig } from "./function-rig.js";

const rig = new FunctionRig();

test("effects are listed, and a cancellation happens only as previewed", async () => {
  const app = rig.app();
  const released: string[] = [];
  const undo = app.step("release", ({ result }: { result: string }) => released.push(result));
  const book = app.step("book", ({ city }: { city: string }) => `${city}-1`, {
    effect: "idempotent",
    undo,
  });
  const trip = app.task("trip", async () => {
    for (;;) {
      await book({ city: "rome" });
      await waitForSignal("more");
    }
  });
  rig.serve(app);
  const task = await trip.start();
  await rig.suspended(task.id, "signal.more-1");
  expect(await task.effects()).toMatchObject([
    { step: "book-1", request: { value: { city: "rome" } }, receipt: { value: "rome-1" } },
  ]);
  const outdated = await task.previewCancel("undo");
  expect(outdated.items).toContainEqual(expect.objectContaining({ fate: "undone" }));
  await task.signal("more");
  await rig.suspended(task.id, "signal.more-2");
  await expect(task.cancel({ preview: outdated })).rejects.toMatchObject({ type: "plan_moved" });
  const preview = await task.previewCancel("undo");
  await expect(task.cancel({ preview, mode: "halt" })).rejects.toThrow("mode");
  await task.cancel({ preview, reason: "plans changed" });
  expect((await rig.client.wait(task.id)).state).toBe("cancelled");
  expect(released).toEqual(["rome-1", "rome-1"]);
});

test("a handle hands over, escalates and takes", async () => {
  const app = rig.app();
  const echo = app.step("echo", () => "automatic");
  const review = app.task("review", async () => {
    await echo({}, { approval: true });
    return echo({}, { queue: "unstaffed" });
  });
  rig.serve(app);
  const task = await review.start();
  await rig.suspended(task.id, "echo-1");
  expect(await task.handOver("user:ben", "leave")).toMatchObject({ owner: "user:ben" });
  expect(await task.escalate("echo-1", "group:finance")).toMatchObject({ changed: true });
  expect((await rig.client.question(task.id, "echo-1")).by).toContain("group:finance");
  await rig.answer(task.id, "echo-1", "approve");
  await rig.suspended(task.id, "echo-2");
  expect(await task.take("echo-2", "by hand")).toMatchObject({ step_state: "held" });
  await rig.client.answer({ task: task.id, step: "echo-2" }, "respond", { input: "manual" });
  expect(await rig.result(task)).toBe("manual");
});

test("every start changes only the named lease terms", async () => {
  const app = rig.app();
  const agent = app.task("agent", (_, { id }) => id, {
    lease: { effects: ["idempotent"], limits: { usd: 2, tokens: 9 } },
  });
  const lease = { for: "1h", limits: { usd: 1 } };
  const parent = app.task("parent", async () => [
    await agent({}, { lease }),
    await agent.start({}, { lease }).id,
  ]);
  const early = [
    await agent.start({}, { lease }).id,
    await rig.client.start(agent as never, {}, { lease, waitForHandlers: true }).id,
  ];
  rig.serve(app);
  for (const task of [...early, ...(await rig.result(parent.start()))]) {
    const { effects, limits = [], ends_at } = await rig.client.lease(task);
    const amounts = Object.fromEntries(limits.map((it) => [it.meter, it.limit_micros]));
    expect([effects, amounts]).toEqual([["idempotent"], { usd: 1e6, tokens: 9e6 }]);
    expect(ends_at).toBeDefined();
  }
  const unchanged = await agent.start({}, { lease: undefined as never }).id;
  expect((await rig.client.lease(unchanged)).effects).toEqual(["idempotent"]);
});
