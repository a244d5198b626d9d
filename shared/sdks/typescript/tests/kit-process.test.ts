// The test kit in its surroundings: test runners, fake timers, and the server's process.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { promisify } from "node:util";
import { Worker } from "node:worker_threads";
import { build } from "esbuild";
import { afterAll, afterEach, beforeAll, expect, test, vi } from "vitest";
import { App, runStep, waitForSignal } from "../src/index.js";
import { crashAtEveryBoundary, runTask } from "../src/testing.js";
import { BINARY, until } from "./rig.js";

const folder = mkdtempSync(join(tmpdir(), "standfast-kit-"));
const taskOf = <T>(body: () => T) => new App().task("job", body);
const node = (...args: string[]) => promisify(execFile)(process.execPath, args, { cwd: folder });
const RACE = `new App().task("race", () => Promise.race([
  waitForSignal("reply"),
  new Promise((resolve) => setTimeout(resolve, 60_000, "timeout")),
]))`;
const IMPORT = 'const { App, runTask, waitForSignal } = await import("./sdk.mjs");';

beforeAll(async () => {
  const contents = 'export * from "../src/index.ts"; export * from "../src/testing.ts";';
  await build({
    stdin: { contents, resolveDir: import.meta.dirname },
    outfile: join(folder, "sdk.mjs"),
    ...{ bundle: true, platform: "node", format: "esm", external: ["ws"] },
  });
});
afterEach(() => void vi.useRealTimers().unstubAllEnvs().unstubAllGlobals());
afterAll(() => rmSync(folder, { recursive: true }));

function write(name: string, text: string): string {
  writeFileSync(join(folder, name), text, { mode: 0o755 });
  return join(folder, name);
}

/** Makes the kit use a server whose process ID the returned function reads. */
function watchServer(name: string): () => number {
  const script = write(
    name,
    `#!/bin/sh\necho $$ > "$0.pid"\necho hello >&2\nexec "${BINARY}" "$@"`,
  );
  vi.stubEnv("STANDFAST_BINARY", script);
  return () => Number(readFileSync(`${script}.pid`, "utf8"));
}

/** Nothing may be left to reap a process that has exited. */
async function exited(pid: number): Promise<void> {
  const state = () => promisify(execFile)("ps", ["-o", "stat=", "-p", String(pid)]);
  await until(async () => (await state().catch(() => null))?.stdout.startsWith("Z") ?? true);
}

test("`node --test` runs tasks under mock timers, and then exits with its server", async () => {
  const server = watchServer("for-node");
  const file = write(
    "timers.test.mjs",
    `import assert from "node:assert/strict";
    import { test } from "node:test";
    ${IMPORT}
    test("race", async ({ mock }) => {
      mock.timers.enable();
      const { output, elapsedMs } = await runTask(${RACE});
      assert.deepEqual([output, elapsedMs], ["timeout", 60_000]);
    });`,
  );
  expect((await node("--test", file)).stdout).toContain("pass 1");
  await exited(server());
});

test("mock timers that precede the first import of the real ones are refused", async () => {
  const enable = 'import { mock } from "node:test"; mock.timers.enable();';
  const file = write("early.mjs", `${enable} ${IMPORT} await runTask(${RACE});`);
  await expect(node(file)).rejects.toThrow("fake timers were enabled before");
});

test("only a task's own code bypasses fake timers, and no request uses HTTP", async () => {
  vi.useFakeTimers({ now: new Date("2030-01-01") }).stubGlobal("fetch", undefined);
  const setFake = () => {
    setTimeout(() => {}, 1);
    return vi.getTimerCount();
  };
  const job = taskOf(async () => {
    const late = new Promise((resolve) => setTimeout(resolve, 60_000, "timeout"));
    const winner = await Promise.race([waitForSignal("reply"), late]);
    await delay(60_000);
    return [winner, await runStep("look", () => setFake() > 0)];
  });
  expect(await crashAtEveryBoundary(job)).toMatchObject({
    output: ["timeout", true],
    elapsedMs: 120_000,
  });
  expect(vi.clearAllTimers().getTimerCount() + setFake()).toBe(1);
});

test("the server ends with a killed process and with a terminated thread", async () => {
  const server = watchServer("for-kills");
  const file = write(
    "hangs.mjs",
    `${IMPORT}
    const app = new App();
    const hang = app.step("hang", () => new Promise(() => console.log("running")));
    await runTask(app.task("job", () => hang()));`,
  );
  const child = spawn(process.execPath, [file]);
  await once(child.stdout, "data");
  child.kill("SIGKILL");
  await exited(server());
  const thread = new Worker(file, { stdout: true });
  await once(thread.stdout, "data");
  await thread.terminate();
  await exited(server());
});

test("a server that dies fails its runs with its output, and is replaced", async () => {
  const server = watchServer("for-deaths");
  const killing = taskOf(() => runStep("kill", () => process.kill(server(), "SIGKILL")));
  await expect(runTask(killing)).rejects.toThrow("exited with SIGKILL:\nhello");
  expect((await runTask(taskOf(() => 1))).output).toBe(1);
  const first = server();
  await runTask(taskOf(() => 2));
  expect(server()).toBe(first);
});

test("a missing, old or newer server is explained", async () => {
  const using = (binary: string) => {
    vi.stubEnv("STANDFAST_BINARY", binary);
    return runTask(taskOf(() => 1));
  };
  const head = '{"status": 204, "headers": {"standfast-protocol": "999"}, "length": 0}';
  await expect(using(join(folder, "missing"))).rejects.toThrow(/install the package .*_BINARY/);
  await expect(using(write("old", `#!/bin/sh\nexec "${BINARY}" unknown`))).rejects.toThrow(
    /too old .* install the same release/,
  );
  await expect(using(write("new", `#!/bin/sh\necho '${head}'`))).rejects.toThrow(
    /speaks 999; install the same release/,
  );
});
