// Runs a Python worker from this folder against a test server.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { resolve } from "node:path";
import { setTimeout } from "node:timers/promises";
import type { Server } from "./server";

const POLL_MS = 50;

/** Resolves once the worker has announced its functions. Returns a function that kills it. */
export async function startWorker(
  server: Server,
  file: string,
  build = "v1",
  variables: Record<string, string> = {},
): Promise<() => Promise<void>> {
  const PYTHONPATH = resolve("../../shared/sdks/python/src");
  const env = { ...process.env, PYTHONPATH, STANDFAST_BUILD: build };
  const python = process.env.STANDFAST_TEST_PYTHON ?? "python3";
  const worker = spawn(python, [resolve("tests", file)], {
    cwd: server.folder,
    env: { ...env, STANDFAST_URL: server.url, STANDFAST_TOKEN: server.token, ...variables },
  });
  let output = "";
  worker.stderr.on("data", (bytes) => {
    output += bytes;
  });
  await once(worker, "spawn");
  while (!(await (await server.fetch("/v1/workers")).text()).includes(`"pid":${worker.pid},`)) {
    if (worker.exitCode !== null) {
      throw new Error(`${file} exited; STANDFAST_TEST_PYTHON needs Pydantic AI:\n${output}`);
    }
    await setTimeout(POLL_MS);
  }
  return async () => {
    if (worker.kill("SIGKILL")) await once(worker, "exit");
  };
}
