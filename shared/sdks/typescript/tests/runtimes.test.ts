// One worker on Node.js, Bun and Deno.

import { spawn } from "node:child_process";
import { resolve } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { FunctionRig } from "./function-rig.js";
import { until } from "./rig.js";

const rig = new FunctionRig();

test.each([
  ["node", [process.execPath]],
  ["bun", [resolve("node_modules/.bin/bun"), "--no-install"]],
  ["deno", [resolve("node_modules/.bin/deno"), "run", "--allow-all", "--no-lock"]],
])("%s runs steps, approvals, signals, timers and children", async (queue, [file, ...args]) => {
  const { url, token, folder } = rig.server;
  const quiet = { DENO_NO_UPDATE_CHECK: "1", DO_NOT_TRACK: "1", DENO_DIR: folder };
  const env = { ...process.env, ...quiet, STANDFAST_URL: url, STANDFAST_TOKEN: token, APP: queue };
  const program = resolve("tests/programs/portable.mjs");
  const worker = spawn(file as string, [...args, program], { env, detached: true });
  let log = "";
  worker.stderr.on("data", (bytes) => {
    log += bytes;
  });
  onTestFinished(() => void process.kill(-(worker.pid as number), "SIGKILL"));
  await until(() => log.includes("is serving") || worker.exitCode !== null);
  expect(worker.exitCode, log).toBeNull();

  const task = await rig.client.startFunction("order", {}, { queue });
  await rig.answer(task.id, "pay-1", "approve");
  await rig.suspended(task.id, "signal.go-1");
  await task.signal("go", "sent");
  expect(await rig.result(task)).toEqual([["late", "late", "Expired"], 4, "sent", true]);

  const closure = rig.client.startFunction("closure", {}, { queue }).result();
  if (queue === "node") expect(await closure).toBe("ran");
  else await expect(closure).rejects.toThrow("this runtime cannot read closures");
});
