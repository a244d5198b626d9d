// The throwaway server, as a user's tests start it.

import { existsSync, mkdirSync, mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { chdir, cwd } from "node:process";
import { expect, onTestFinished, test, vi } from "vitest";
import { App, waitForSignal } from "../src/index.js";
import { localServer } from "../src/testing.js";
import { BINARY } from "./rig.js";

test("it finds the installed package, ignores the configured server and leaves nothing", async () => {
  const [project, before] = [mkdtempSync(join(tmpdir(), "standfast-project-")), cwd()];
  const installed = `${project}/node_modules/standfast-server-${process.platform}-${process.arch}`;
  mkdirSync(installed, { recursive: true });
  symlinkSync(BINARY, `${installed}/standfast`);
  chdir(project);
  vi.stubEnv("STANDFAST_DATA", "own");
  vi.stubEnv("STANDFAST_BINARY", undefined);
  onTestFinished(() => {
    chdir(before);
    vi.unstubAllEnvs();
    rmSync(project, { recursive: true });
  });
  const app = new App();
  const { client } = app;
  const greet = app.task("greet", () => waitForSignal("name"));
  const server = await localServer({ apps: [app] });
  try {
    const handle = await greet.start();
    await handle.signal("name", "Ana");
    expect(await handle.result()).toBe("Ana");
    expect((await server.client.get(handle.id)).kind).toBe("greet");
  } finally {
    await server.close();
  }
  expect(app.client).toBe(client);
  expect([server.folder, "own"].some((path) => existsSync(path))).toBe(false);
  await expect(fetch(server.url)).rejects.toThrow();
});

test("a server that cannot start is explained", async () => {
  await expect(localServer({ binary: "./missing" })).rejects.toThrow("STANDFAST_BINARY");
  const env = { STANDFAST_RETAIN: "soon" };
  await expect(localServer({ env })).rejects.toThrow("soon");
});
