// Open tasks of released SDKs continue, although new ones could not make the same records.

import { readFileSync } from "node:fs";
import { expect, test, vi } from "vitest";
import { race } from "../src/index.js";
import { replay, runTask } from "../src/testing.js";
import { CASES, taskOf } from "./old-journal-cases.js";

// The server keeps the version with which a journal begins.
vi.mock(import("../src/functions/protocol.js"), async (original) => ({
  ...(await original()),
  RUNTIME: 3 as never,
}));

const journals = JSON.parse(readFileSync(new URL("old-journals.json", import.meta.url), "utf8"));

test.each(Object.keys(CASES))("a released journal replays: %s", async (name) => {
  const replayed = await replay(await taskOf(name, race), journals[name]);
  expect(replayed).toEqual({ status: "completed", output: CASES[name]?.output });
});

test.each(["counter", "variable", "classes"])("its further calls are stored: %s", async (name) => {
  const task = await taskOf(name, race);
  const { output, journal } = await runTask(task);
  expect([journal.runtime, output]).toEqual([3, CASES[name]?.output]);
  expect(await replay(task, journal)).toEqual({ status: "completed", output });
});
