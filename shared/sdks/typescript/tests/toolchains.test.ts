// A deployment cannot change an approved payment, however the application is built and started.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { buildSync } from "esbuild";
import { expect, onTestFinished, test } from "vitest";
import { FunctionRig } from "./function-rig.js";
import { until } from "./rig.js";

const rig = new FunctionRig();
const PROGRAM = readFileSync("tests/programs/payments.mjs", "utf8");

/** Writes the program into a project, and returns the arguments of `node`. */
type Toolchain = (write: (path: string) => string, project: string) => string[];

const TOOLCHAINS: Record<string, Toolchain> = {
  source: (write) => [write("worker.mjs")],
  installed: (write) => [write("node_modules/shop/worker.mjs")],
  minified(write, project) {
    const outfile = join(project, "worker.min.cjs");
    const entryPoints = [write("worker.mjs")];
    buildSync({ entryPoints, outfile, bundle: true, minify: true, platform: "node" });
    return [outfile];
  },
  tsx: (write) => [
    "--require",
    resolve("node_modules/tsx/dist/cjs/index.cjs"),
    write("worker.cts"),
  ],
  permission: (write, project) => [
    ...["--permission", "--allow-net", "--allow-fs-read=*", `--allow-fs-write=${project}`],
    write("worker.mjs"),
  ],
};

function createProject(): string {
  const project = mkdtempSync(join(tmpdir(), "standfast-project-"));
  onTestFinished(() => rmSync(project, { recursive: true }));
  mkdirSync(join(project, "node_modules"));
  symlinkSync(resolve("."), join(project, "node_modules/standfast"));
  symlinkSync(resolve("node_modules/ai"), join(project, "node_modules/ai"));
  writeFileSync(join(project, "ledger"), "");
  return project;
}

/** Starts a worker that pays `cents`. Returns a function that stops it. */
async function deploy(name: string, project: string, cents: number): Promise<() => Promise<void>> {
  const write = (path: string) => {
    const file = join(project, path);
    mkdirSync(dirname(file), { recursive: true });
    writeFileSync(file, PROGRAM.replace("101010", String(cents)));
    return file;
  };
  const env = { STANDFAST_URL: rig.server.url, STANDFAST_TOKEN: rig.server.token, APP: name };
  const worker = spawn(process.execPath, TOOLCHAINS[name]?.(write, project), { cwd: project, env });
  const exited = once(worker, "exit");
  let log = "";
  worker.stderr.on("data", (bytes) => {
    log += bytes;
  });
  const stop = async () => {
    worker.kill();
    await exited;
  };
  onTestFinished(stop);
  await until(() => log.includes("is serving") || worker.exitCode !== null);
  expect(worker.exitCode, log).toBeNull();
  return stop;
}

test.each(Object.keys(TOOLCHAINS))("%s: a new amount needs a new approval", async (queue) => {
  const project = createProject();
  const ledger = () => readFileSync(join(project, "ledger"), "utf8");
  const start = (name: string) => rig.client.startFunction(name, {}, { queue });
  const stop = await deploy(queue, project, 101010);
  await expect(start("closure").result()).rejects.toThrow("is a closure");
  await expect(start("own-tool").result()).rejects.toThrow("its task has created it");
  const [step, tool] = [await start("step"), await start("tool")];
  await rig.suspended(step.id, "pay-1");
  await rig.suspended(tool.id, "charge-1");
  await stop();
  await rig.answer(step.id, "pay-1", "approve");
  await rig.answer(tool.id, "charge-1", "approve");

  await deploy(queue, project, 909090);
  expect((await rig.held(step.id)).hold.reason).toBe("replay_mismatch");
  expect(JSON.stringify((await rig.held(tool.id)).question?.asked)).toContain("909090");
  expect(ledger()).toBe("");
  await rig.answer(tool.id, "charge-1", "approve");
  await rig.result(tool);
  expect(ledger()).toBe("909090\n");
});
