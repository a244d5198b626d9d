// The shared scenarios and a real worker on Bun and Deno, in one process each.

import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";
import { build, type Plugin } from "esbuild";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { FunctionRig } from "./function-rig.js";
import { checkKitRun } from "./scenario-checks.js";
import { PORTABLE } from "./scenario-kit.js";
import type { Json } from "./scenarios.js";

const SCENARIOS_MS = 600_000;
const rig = new FunctionRig();
const program = () => join(rig.server.folder, "portable.mjs");

/** Loads the SDK from `dist`, as an application would. */
const builtSdk: Plugin = {
  name: "built SDK",
  setup: ({ onResolve }) =>
    onResolve({ filter: /^standfast$|\/src\// }, ({ path }) => ({
      path: resolve("dist", path.split("/src/")[1] ?? "index.js"),
      external: true,
    })),
};

beforeAll(async () => {
  await build({
    entryPoints: ["tests/programs/portable.mjs"],
    outfile: program(),
    bundle: true,
    platform: "node",
    format: "esm",
    define: { "import.meta.url": JSON.stringify(pathToFileURL("tests/scenarios.ts")) },
    plugins: [builtSdk],
  });
});

test("Deno runs a task without the preload", () => {
  const code = `import { App } from "standfast"; import { runTask } from "standfast/testing";
    const app = new App(); const job = app.task("job", () => "ran"); app.worker();
    console.log((await runTask(job)).output);`;
  const env = { ...process.env, DENO_NO_UPDATE_CHECK: "1", DENO_DIR: rig.server.folder };
  const args = ["eval", "--no-lock", "--node-modules-dir=manual", code];
  const run = spawnSync(resolve("node_modules/.bin/deno"), args, { env, timeout: 60_000 });
  expect(String(run.stdout), String(run.stderr)).toBe("ran\n");
});

describe.each([
  ["bun", ["--no-install"]],
  [
    "deno",
    ["run", "--allow-all", "--no-lock", "--node-modules-dir=manual", "--preload=./dist/deno.js"],
  ],
])("%s", (queue, args) => {
  let runs: Json;
  let stop: (() => void) | undefined;

  beforeAll(async () => {
    const { url, token, folder } = rig.server;
    const quiet = { DENO_NO_UPDATE_CHECK: "1", DO_NOT_TRACK: "1", DENO_DIR: folder };
    const env = {
      ...process.env,
      ...quiet,
      STANDFAST_URL: url,
      STANDFAST_TOKEN: token,
      APP: queue,
    };
    const worker = spawn(resolve("node_modules/.bin", queue), [...args, program()], {
      env,
      detached: true,
    });
    stop = () => worker.exitCode ?? process.kill(-(worker.pid as number), "SIGKILL");
    let log = "";
    const serving = new Promise<void>((resolve, reject) => {
      worker.on("close", () => reject(new Error(`${queue} exited:\n${log}`)));
      worker.stderr.on("data", (bytes) => {
        log += bytes;
        if (log.includes("is serving")) resolve();
      });
    });
    const [[line]] = await Promise.all([once(createInterface(worker.stdout), "line"), serving]);
    runs = JSON.parse(line);
  }, SCENARIOS_MS);
  afterAll(() => stop?.());

  for (const it of PORTABLE) {
    test(it.name, () => {
      expect(runs[it.name].error).toBeUndefined();
      checkKitRun(it.expect, runs[it.name]);
    });
  }

  test("a worker replays the clock, random values and native timers", async () => {
    const task = await rig.client.startFunction("order", {}, { queue });
    await rig.answer(task.id, "pay-1", "approve");
    expect(await rig.result(task)).toEqual([["late", "late", "Expired"], true]);
  });

  test("named imports of timers are durable, and that of `randomFillSync` is refused", async () => {
    expect(await rig.result(rig.client.startFunction("named", {}, { queue }))).toBe(true);
    const task = rig.client.startFunction("fill", {}, { queue });
    await expect(task.result()).rejects.toThrow("randomFillSync() was called in a task's own code");
  });

  test("a closure is refused", async () => {
    const task = rig.client.startFunction("closure", {}, { queue });
    await expect(task.result()).rejects.toThrow("this runtime cannot read closures");
  });
});
