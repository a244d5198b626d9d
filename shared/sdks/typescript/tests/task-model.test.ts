// People, completion conditions, checkpoints and operators' commands, for functions.

import { expect, test } from "vitest";
import { App, checkpoint, waitForSignal } from "../src/index.js";
import { crashAtEveryBoundary, runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { until } from "./rig.js";

const rig = new FunctionRig();
const DRAFT = "checkpoint.drafted-1/draft.md";

function defineReport(
  app: App,
  completeWhen = `steps.main.output.pages > 0 && artifacts["${DRAFT}"].bytes > 0`,
) {
  return app.task(
    "report",
    async ({ text, pages }: { text?: string; pages: number }) => {
      const artifacts = text ? { "draft.md": text } : {};
      await checkpoint("drafted", { artifacts, nextAction: "Ask legal" });
      return { pages };
    },
    { artifacts: DRAFT, completeWhen, lease: { tools: [] } },
  );
}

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

test("`cost` has a short form in a step's definition and in its call", async () => {
  const app = rig.app();
  const think = app.step("think", (_: object) => null, { cost: { usd: 0.4 } });
  const ponder = app.task("ponder", async () => {
    await think({});
    await think({}, { cost: { usd: 0.1 } });
  });
  expect((await runTask(ponder)).cost.usd).toBe(0.5);
  rig.serve(app);
  const task = await ponder.start();
  await rig.result(task);
  expect((await task.status()).cost_usd_micros).toBe(500_000);
  // @ts-expect-error: an amount needs a meter
  expect(() => app.step("guess", () => null, { cost: 0.4 })).toThrow("cost: expected amounts");
});

test("effects include those of descendants on request", async () => {
  const app = rig.app();
  const notify = app.step("notify", ({ who }: { who: string }) => who, { effect: "idempotent" });
  const leaf = app.task("leaf", () => notify({ who: "leaf" }));
  const branch = app.task("branch", () => notify({ who: "branch" }).then(() => leaf()));
  const trunk = app.task("trunk", () => branch().then(() => notify({ who: "trunk" })));
  rig.serve(app);
  const task = await trunk.start();
  await rig.result(task);
  expect(await task.effects()).toHaveLength(1);
  const effects = await task.effects({ children: true });
  expect(effects.map(({ receipt }) => receipt?.value)).toEqual(["trunk", "branch", "leaf"]);
  const [own, child, grandchild] = effects;
  expect(own).not.toHaveProperty("task");
  expect((await rig.client.get(String(grandchild?.task))).parent?.id).toBe(child?.task);
});

test("effects of children are read from every page", async () => {
  const app = rig.app();
  app.step("ping", () => null, { effect: "idempotent" });
  rig.serve(app);
  await rig.online("ping");
  const each = [...Array(51).keys()]; // a page has 50 items
  const plan = { kind: "one", steps: [{ id: "send", uses: "ping" }] };
  const timers = each.map((n) => ({ id: `s${n}`, uses: "timer", with: { for: "1ms" } }));
  const steps = [...timers, { id: "fan", uses: "task", with: { each, plan } }];
  const task = await rig.client.startPlan({ kind: "all", steps });
  await rig.result(task);
  const effects = await task.effects({ children: true });
  expect(new Set(effects.map((effect) => effect.task)).size).toBe(each.length);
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

test("a function has an owner and operators", async () => {
  const app = rig.app();
  const owned = app.task("owned", () => null, { owner: "user:ana", operators: "group:ops" });
  rig.serve(app);
  await rig.online("owned");
  for (const task of [owned.start(), rig.client.startFunction("owned")]) {
    expect(await task.status()).toMatchObject({ owner: "user:ana", operators: ["group:ops"] });
  }
});

test("a task completes only if its conditions hold", async () => {
  const app = rig.app();
  const report = defineReport(app);
  rig.serve(app);
  expect(await rig.result(report.start({ text: "text", pages: 3 }))).toEqual({ pages: 3 });
  await expect(report.start({ text: "text", pages: 0 }).result()).rejects.toThrow("is false");
  await expect(report.start({ pages: 3 }).result()).rejects.toThrow(DRAFT);
});

test("a checkpoint has an artifact and a next action", async () => {
  const app = rig.app();
  const write = app.task("write", async () => {
    await checkpoint("drafted", { artifacts: { "draft.md": "text" }, nextAction: "Ask legal" });
    await waitForSignal("go");
    await checkpoint("reviewed", { nextAction: "é".repeat(600) });
    await waitForSignal("go");
  });
  rig.serve(app);
  const task = await write.start();
  await rig.suspended(task.id, "signal.go-1");
  const content = await rig.client.artifact(task.id, "checkpoint.drafted-1", "draft.md");
  expect(Buffer.from(content).toString()).toBe("text");
  expect((await rig.client.checkpoints(task.id)).checkpoints).toMatchObject([
    { name: "drafted", next_action: "Ask legal", artifacts: [{ name: "draft.md" }] },
  ]);
  await task.signal("go");
  await until(async () => (await task.status()).checkpoint === "reviewed");
  expect(await task.status()).toMatchObject({ next_action: "é".repeat(512) });
});

test("the test kit applies checkpoints and conditions", async () => {
  const report = defineReport(new App());
  const run = await crashAtEveryBoundary(report, { text: "text", pages: 3 });
  expect(run).toMatchObject({ checkpoints: ["drafted"], nextAction: "Ask legal", calls: [] });
  expect(Object.keys(run.artifacts)).toEqual([DRAFT]);
  await expect(runTask(report, { text: "text", pages: 0 })).rejects.toThrow("is false");
  await expect(runTask(report, { pages: 3 })).rejects.toThrow("draft.md` does not exist");
});

test("the test kit evaluates any condition", async () => {
  const run = (condition: string) =>
    runTask(defineReport(new App(), condition), { text: "text", pages: 3 });
  await run("input.text.startsWith('t')");
  await expect(run("input.text.startsWith('x')")).rejects.toThrow("is false");
});
