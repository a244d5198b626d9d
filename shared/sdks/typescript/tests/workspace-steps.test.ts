// Workspaces on a real server: retries, other workers, rewinds, forks and limits.

import { randomBytes } from "node:crypto";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { beforeEach, expect, test, vi } from "vitest";
import { App, checkpoint, StepFailed, waitForSignal } from "../src/index.js";
import { FunctionRig } from "./function-rig.js";
import { ReverseProxy } from "./rig.js";

const rig = new FunctionRig();
const WORKSPACE = { workspace: true };
let parent = "";

beforeEach(async () => {
  parent = await fs.mkdtemp(`${tmpdir()}/ws-`);
  vi.stubEnv("STANDFAST_WORKSPACE_DIR", parent);
  return () => fs.rm(parent, { recursive: true });
});

async function setUp() {
  const proxy = await new ReverseProxy().start(rig.server.url);
  const app = new App({ url: proxy.url });
  const append = app.step(
    "append",
    async ({ text }: { text: string }, { workspace }) => {
      await fs.appendFile(`${workspace}/log`, text);
      return fs.readFile(`${workspace}/log`, "utf8");
    },
    WORKSPACE,
  );
  const transfers = () => proxy.paths.filter((path) => path.includes("/workspace?"));
  return { proxy, app, append, transfers };
}

test("a warm worker downloads nothing, and rewind and fork restore the files", async () => {
  const { app, append, transfers } = await setUp();
  const run = app.task("restored", async () => {
    await append({ text: "a" });
    await checkpoint("half");
    await append({ text: "b" });
    await append({ text: "c" });
    return append({ text: "" });
  });
  const stop = rig.serve(app);
  const task = await run.start();
  expect(await rig.result(task)).toBe("abc");
  expect(transfers()).toHaveLength(3);
  for (const to of ["append-2", "append-1"]) {
    await rig.rewind(task.id, { to });
    expect(await rig.result(task)).toBe("abc");
  }
  expect(transfers().filter((path) => path.includes("&from="))).toHaveLength(1);
  const fork = await rig.client.fork(task.id, { from: "half" });
  expect(await rig.result(rig.client.task(fork))).toBe("abc");
  await stop();
  expect(await fs.readdir(parent)).toEqual([]);
});

test("a retry starts from the last snapshot, in a new directory", async () => {
  const { app, append } = await setUp();
  const paths = new Set<string>();
  const flaky = app.step(
    "flaky",
    async (_: object, { workspace }) => {
      if (paths.add(workspace).size > 1) return fs.readdir(workspace);
      await fs.writeFile(`${workspace}/log`, "x");
      await fs.writeFile(`${workspace}/junk`, "");
      throw new Error("the first attempt fails");
    },
    { ...WORKSPACE, retry: { max_attempts: 2, backoff: "10ms" } },
  );
  const run = app.task("retried", async () => {
    await append({ text: "a" });
    return [await flaky({}), await append({ text: "b" })];
  });
  rig.serve(app);
  expect(await rig.result(await run.start())).toEqual([["log"], "ab"]);
});

test("another worker receives a large file, although a response is lost", async () => {
  const { app, proxy, transfers } = await setUp();
  const data = randomBytes(5 << 20);
  const large = app.step(
    "large",
    async ({ write }: { write: boolean }, { workspace }) => {
      if (write) await fs.writeFile(`${workspace}/large`, data);
      return data.equals(await fs.readFile(`${workspace}/large`));
    },
    WORKSPACE,
  );
  const run = app.task("moved", async () => {
    await large({ write: true });
    await waitForSignal("go");
    return large({ write: false });
  });
  // The paths contain IDs that are not known yet.
  Object.defineProperty(proxy, "loseResponse", {
    get: () => (transfers().length % 2 === 1 ? transfers().at(-1) : undefined),
    set: () => {},
  });
  const stop = rig.serve(app);
  const task = await run.start();
  await rig.suspended(task.id, "signal.go-1");
  await stop();
  rig.serve(app);
  await task.signal("go");
  expect(await rig.result(task)).toBe(true);
  expect(transfers()).toHaveLength(4);
});

test("a path that the server rejects fails the step once and changes nothing", async () => {
  const { app, append } = await setUp();
  let runs = 0;
  const deep = app.step(
    "deep",
    async (_: object, { workspace }) => {
      runs++;
      await fs.mkdir(workspace + "/d".repeat(65), { recursive: true });
      await fs.writeFile(`${workspace}/log`, Buffer.alloc(8 << 20));
    },
    WORKSPACE,
  );
  const run = app.task("rejected", async () => {
    const error = await deep({}).catch((error) => error instanceof StepFailed && error.message);
    return [error, await append({ text: "a" })];
  });
  rig.serve(app);
  const message = expect.stringContaining("has 65 levels, and the limit is 64");
  expect([await rig.result(await run.start()), runs]).toEqual([[message, "a"], 1]);
});
