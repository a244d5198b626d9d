// A task's result needs a check or a reviewer, against a real server and in the test kit.

import { expect, test } from "vitest";
import { type AcceptanceOptions, App, NotAccepted, propose, Rejected } from "../src/index.js";
import { crashAtEveryBoundary, replay, runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";

const rig = new FunctionRig();

/** Defines a task whose drafts show their feedback. Only a draft with feedback passes. */
function revising(app: App, acceptance: AcceptanceOptions<string>) {
  const work = app.step("work", ({ feedback }: { feedback: string }) => `draft after ${feedback}`);
  const check = app.step("lint", ({ result }: { result: string }) =>
    result.endsWith("nothing") ? "add tests" : undefined,
  );
  const write = async () => {
    for (let message = "nothing"; ;) {
      const draft = await work({ feedback: message });
      const feedback = await propose(draft);
      if (!feedback) return draft;
      message = feedback.message;
    }
  };
  return app.task("write", write, { acceptance: { check, ...acceptance } });
}

test("feedback reaches the code across replays, and a rewind asks again", async () => {
  const app = rig.app();
  const write = revising(app, { review: true, rounds: 4 });
  rig.serve(app, { cache: { functions: 0 } });
  const task = await write.start();
  await rig.answer(task.id, "accept-1", "reject", { note: "shorter" });
  await rig.held(task.id, "accept-2");
  const { asked } = await rig.client.question(task.id, "accept-2");
  expect(asked.input).toEqual({ result: "draft after shorter" });
  await rig.answer(task.id, "accept-2", "modify", { input: { result: "mine" } });
  await rig.answer(task.id, "accept-3", "approve");
  expect(await rig.result(task)).toContain('instead: "mine"');
  expect(await replay(write, await rig.client.journal(task.id))).toMatchObject({
    status: "completed",
  });
  await rig.rewind(task.id, { to: "accept-1" });
  await rig.answer(task.id, "accept-1", "approve");
  expect(await rig.result(task)).toBe("draft after add tests");
});

test("used-up rounds block the task until a deployment allows more", async () => {
  const app = rig.app();
  const write = revising(app, { review: true, rounds: 2 });
  const stop = rig.serve(app);
  const task = await write.start();
  await rig.answer(task.id, "accept-1", "reject", { note: "too long" });
  await expect(rig.result(task)).rejects.toMatchObject({
    name: "TaskBlocked",
    remoteType: "NotAccepted",
    message: expect.stringMatching(/not accepted in 2 rounds.*accept-1: too long/),
  });
  await stop();
  const next = rig.app();
  revising(next, { review: true, rounds: 3 });
  rig.serve(next);
  await rig.answer(task.id, "main", "retry");
  await rig.answer(task.id, "accept-2", "approve");
  expect(await rig.result(task)).toBe("draft after too long");
});

test("a fork with another input does not inherit the verdict", async () => {
  const app = rig.app();
  const check = app.step("isSmall", ({ result }: { result: number }) => result < 10);
  const same = app.task("same", ({ value }: { value: number }) => value, { acceptance: { check } });
  rig.serve(app);
  const task = await same.start({ value: 1 });
  expect(await rig.result(task)).toBe(1);
  const fork = await rig.client.fork(task.id, { from: "isSmall-1", input: { value: 11 } });
  await expect(rig.result(rig.client.task(fork))).rejects.toThrow("The check isSmall failed.");
});

test("the loop survives a crash at every boundary", async () => {
  const write = revising(new App(), { review: true, rounds: 4 });
  const run = await crashAtEveryBoundary(write, undefined, {
    approvals: { accept: [{ reject: "shorter" }, { modify: { result: "mine" } }, "approve"] },
  });
  expect(run.output).toContain('instead: "mine"');
});

test("only the accepted value can be returned", async () => {
  const app = new App();
  type Patch = { lines: number };
  const check = app.step(
    "small",
    ({ result }: { result: Patch }) => result.lines < 10 || `${result.lines} lines`,
  );
  const body = async ({ proposed, returned }: { proposed: number[]; returned: number }) => {
    const patch = { lines: 0 };
    for (patch.lines of proposed) await propose(patch).catch(() => {});
    return Object.assign(patch, { lines: returned });
  };
  const tries = app.task("tries", body, { acceptance: { check, rounds: 2 } });
  const run = (proposed: number[], returned: number) => runTask(tries, { proposed, returned });
  expect((await run([], 1)).calls).toHaveLength(1);
  expect((await run([1], 1)).calls).toHaveLength(1);
  expect((await run([1], 2)).calls).toHaveLength(2);
  await expect(run([], 11)).rejects.toThrow(NotAccepted);
  await expect(run([1], 11)).rejects.toThrow(/returned a result.*small-2: 11 lines/);
  await expect(run([11, 12, 1], 1)).rejects.toThrow(/in 2 rounds.*small-2: 12 lines/);
  const fakes = { small: () => ({ ok: false }) };
  await expect(runTask(tries, { proposed: [], returned: 1 }, { fakes })).rejects.toThrow(
    'small-1 returned {"ok":false}',
  );
  // @ts-expect-error: the check does not take this task's result
  app.task("text", () => "text", { acceptance: { check } });
});

test("mistakes name the fix", async () => {
  const app = new App();
  const define = (acceptance: object) => () => app.task("bad", () => 1, { acceptance });
  expect(define({})).toThrow("a `check`, a `review` or both");
  expect(define({ check: () => true })).toThrow("app.step()");
  expect(define({ review: "ana" })).toThrow("expected true or options");
  expect(define({ review: true, rounds: 0 })).toThrow("at least 1");
  expect(define({ reviewer: true })).toThrow('unknown option "reviewer"');
  await expect(runTask(app.task("plain", () => propose(1)))).rejects.toThrow("needs a task with");
});

test("a rejection names its status once", () => {
  const error = new Rejected({ step: "pay-1", status: "rejected", message: "rejected by user:a" });
  expect(error.message).toBe("pay-1 rejected by user:a");
});
