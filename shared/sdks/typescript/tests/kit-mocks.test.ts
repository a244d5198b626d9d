// The test kit under mocks that are installed before the SDK is imported.

import { expect, test, vi } from "vitest";
import { App, runStep, waitForSignal } from "../src/index.js";
import { crashAtEveryBoundary } from "../src/testing.js";

vi.hoisted(() => vi.useFakeTimers());
vi.mock("node:http");

test("a task runs with fake timers and without HTTP", async () => {
  const job = new App().task("job", async () => {
    const late = new Promise((resolve) => setTimeout(resolve, 60_000, "timeout"));
    const winner = await Promise.race([waitForSignal("reply"), late]);
    return runStep("echo", () => winner);
  });
  expect(await crashAtEveryBoundary(job)).toMatchObject({ output: "timeout", elapsedMs: 60_000 });
});
