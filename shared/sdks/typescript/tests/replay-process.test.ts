// Stray rejections and lost contexts, in a worker process of their own.

import { type ChildProcess, fork } from "node:child_process";
import { once } from "node:events";
import { build } from "esbuild";
import { beforeAll, expect, test } from "vitest";
import { FunctionRig } from "./function-rig.js";

const rig = new FunctionRig();
let worker: ChildProcess;

beforeAll(async () => {
  const cwd = rig.server.folder;
  const outfile = `${cwd}/careless.mjs`;
  const entryPoints = ["tests/programs/careless-worker.mjs"];
  await build({
    entryPoints,
    outfile,
    bundle: true,
    minify: true,
    platform: "node",
    format: "esm",
  });
  worker = fork(outfile, {
    cwd,
    env: {},
    execArgv: [],
    stdio: ["ignore", "ignore", "ignore", "ipc"],
  });
  await rig.online("late");
  return () => void worker.kill("SIGKILL");
});

test("a rejection that the task would await later is named", async () => {
  await expect(rig.client.startFunction("late", {}).result()).rejects.toThrow(
    /unhandled rejection.*decline-1 failed: declined/,
  );
});

test("a branch that nothing awaits any more does not end the cleanup", async () => {
  const task = await rig.client.startFunction("branches", {});
  await rig.suspended(task.id, "signal.second-1");
  await task.cancel();
  await rig.client.wait(task.id);
  expect((await rig.client.step(task.id, "main~cleanup-1.release-1")).output).toBe("released");
  expect((await rig.client.step(task.id, "main~cleanup-1")).state).toBe("succeeded");
});

test("a step that an event emitter calls without the task's context is refused", async () => {
  const listening = once(worker, "message");
  const task = await rig.client.startFunction("emitter", {});
  await listening;
  worker.send("order");
  await expect(task.result()).rejects.toThrow(/release\(\) was called outside any task/);
});
