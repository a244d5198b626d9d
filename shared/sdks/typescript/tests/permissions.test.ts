// Data sources and standing approvals, against a real server.

import { expect, test } from "vitest";
import { type Attempt, LimitReached, waitForSignal } from "../src/index.js";
import { runHandler } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";

const rig = new FunctionRig();

test("a source needs the lease, and a new version blocks the next effect", async () => {
  const app = rig.app();
  const sent: string[] = [];
  const read = app.step("read", (_, attempt) => attempt.source("prices.eu", "v1"));
  const send = app.step("send", () => sent.push("quote"), { effect: "irreversible" });
  const quote = app.task("quote", async () => {
    await read({});
    await waitForSignal("go");
    return send({});
  });
  rig.serve(app);
  const task = await quote.start(undefined, { lease: { data: ["crm.*"] } });
  expect((await rig.held(task.id)).hold.reason).toBe("lease_data");
  await rig.client.answer({ task: task.id }, "grant");
  await rig.suspended(task.id, "signal.go-1");
  expect(await rig.client.announceSource("prices.eu", "v2")).toMatchObject({ version: "v2" });
  await task.signal("go");
  expect((await rig.held(task.id)).hold.reason).toBe("stale_data");
  expect(sent).toEqual([]);
  await rig.client.answer({ task: task.id }, "keep");
  expect(await rig.result(task)).toBe(1);
});

test("an invalid source fails permanently, and the test kit records valid ones", async () => {
  const reads = ([name, version]: [string, string], attempt: Attempt) =>
    attempt.source(name, version);
  await rig.work({ reads });
  const task = rig.client.start("reads", ["x".repeat(5000), "1"]);
  await expect(rig.result(task)).rejects.toThrow("invalid data source");
  const options = { data: ["crm.*"] };
  expect((await runHandler(reads, ["crm.eu", "7"], options)).sources).toEqual({ "crm.eu": "7" });
  await expect(runHandler(reads, ["hr", "7"], options)).rejects.toThrow(LimitReached);
  await expect(runHandler(reads, ["hr", ""])).rejects.toThrow("`version` must be a non-empty");
  const forgets = runHandler((_, attempt) => void attempt.source("crm", "7"));
  await expect(forgets).rejects.toThrow("source crm was not awaited");
});

test("a standing approval covers later calls until it is revoked", async () => {
  const app = rig.app();
  const refund = app.step("refund", ({ cents }: { cents: number }) => cents, { approval: true });
  const refunds = app.task("refunds", async () => {
    const done = [await refund({ cents: 1 }), await refund({ cents: 2 })];
    await waitForSignal("go");
    return [...done, await refund({ cents: 3 })];
  });
  rig.serve(app);
  const task = await refunds.start(undefined, { lease: { standing: ["refund"] } });
  await rig.answer(task.id, "refund-1", "approve", { always: true });
  await rig.suspended(task.id, "signal.go-1");
  expect(await rig.client.standingApprovals(task.id)).toMatchObject([{ tool: "refund" }]);
  expect(await rig.client.revokeStandingApproval(task.id, "refund")).toEqual([]);
  await task.signal("go");
  await rig.answer(task.id, "refund-3", "approve");
  expect(await rig.result(task)).toEqual([1, 2, 3]);
});

test("a purge deletes a finished task only", async () => {
  const app = rig.app();
  const waits = app.task("waits", () => waitForSignal("go"));
  rig.serve(app);
  const task = await waits.start();
  await expect(rig.client.purge(task.id)).rejects.toThrow("cancel it first");
  await task.signal("go");
  await rig.result(task);
  expect(await rig.client.purge(task.id)).toMatchObject({ purged: 1, pending: 0 });
  await expect(rig.client.purge(task.id)).rejects.toThrow("find task");
});
