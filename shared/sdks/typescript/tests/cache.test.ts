// What a worker keeps in memory for its suspended functions.

import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { expect, test } from "vitest";
import { activeTask, executions } from "../src/functions/context.js";
import { isReplaying, runStep, waitForSignal } from "../src/index.js";
import { FunctionRig } from "./function-rig.js";
import { until } from "./rig.js";

setFlagsFromString("--expose-gc");
const collectGarbage: () => void = runInNewContext("gc");
const rig = new FunctionRig();

test("a cached function releases the attempt that suspended it, and resumes", async () => {
  const app = rig.app();
  const refund = app.step("refund", () => "refunded", { approval: true });
  const attempts: WeakRef<object>[] = [];
  const task = app.task("wait", () => {
    attempts.push(new WeakRef(Object(activeTask()?.execution).runner.host.attempt));
    return refund();
  });
  rig.serve(app);
  const handle = await task.start();
  await until(() => [...executions].some((it) => it.isSuspended));
  await until(() => {
    collectGarbage();
    return attempts[0]?.deref() === undefined;
  });
  await rig.answer(handle.id, "refund-1", "approve");
  expect(await rig.result(handle)).toBe("refunded");
  expect(attempts).toHaveLength(1);
});

test("code can skip what a replay repeats", async () => {
  const passed: string[] = [];
  const lines: string[] = [];
  const note = (line: string) => {
    passed.push(line);
    if (!isReplaying()) lines.push(line);
  };
  const app = rig.app();
  const job = app.task("noting", async () => {
    note("accepted");
    await runStep("work", () => note("working"));
    note("waiting");
    await waitForSignal("go");
    note("done");
  });
  rig.serve(app, { cache: { functions: 0 } });
  const task = await job.start();
  await rig.suspended(task.id, "signal.go-1");
  await task.signal("go");
  await rig.result(task);
  note("outside");
  expect(passed.filter((line) => line === "waiting")).toHaveLength(2);
  expect(lines).toEqual(["accepted", "working", "waiting", "done", "outside"]);
});
