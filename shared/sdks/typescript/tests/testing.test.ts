// The helper with which users test handlers.

import { expect, test } from "vitest";
import { type Attempt, defineHandler, EncodingError, LimitReached } from "../src/index.js";
import { runHandler } from "../src/testing.js";

const pay = defineHandler("pay", async (request: { cents: number }, attempt) => {
  await attempt.reserve({ usd: 1 });
  const send = async () => ({ id: "new" });
  const { id } = await attempt.effect({ name: "pay", class: "irreversible", request, send });
  await attempt.artifact("copy", await attempt.inputArtifact("draft", "out/a"));
  attempt.log("paid");
  attempt.progress(`attempt ${attempt.number}`);
  attempt.addCost({ usd: 0.5 });
  attempt.addStep({ id: "mail", uses: "mail", args: new Set([id]) });
  attempt.checkpoint("paid");
  attempt.setResult(null);
  return { id, at: new Date(0) };
});
const inputArtifacts = { "draft/out/a": "A" };

test("a run records everything that the handler produced", async () => {
  expect(await runHandler(pay, { cents: 5 }, { inputArtifacts, attempt: 2 })).toEqual({
    output: { id: "new", at: "1970-01-01T00:00:00.000Z" },
    result: null,
    chunks: [],
    sources: {},
    logs: ["paid"],
    progress: ["attempt 2"],
    artifacts: { copy: new Uint8Array([65]) },
    effects: [{ name: "pay", request: { cents: 5 }, receipt: { id: "new" } }],
    addedSteps: [{ id: "mail", uses: "mail", args: ["new"] }],
    checkpoint: "paid",
    cost: { usd: 0.5 },
  });
});

test("receipts, limits and the codec apply as on a worker", async () => {
  const retry = runHandler(pay, { cents: 5 }, { inputArtifacts, receipts: { pay: { id: "old" } } });
  expect(await retry).toMatchObject({ output: { id: "old" }, effects: [] });
  await expect(runHandler(pay, { cents: 5 }, { limits: { usd: 0.1 } })).rejects.toThrow(
    LimitReached,
  );
  await expect(runHandler(() => NaN)).rejects.toThrow(EncodingError);
});

const perform = (attempt: Attempt, name: string, request: unknown) =>
  attempt.effect({ name, class: "irreversible", request, send: () => 1 });

test("an effect has one request, and must be awaited", async () => {
  const each = async (requests: number[], attempt: Attempt) => {
    for (const request of requests) await perform(attempt, "pay", request);
  };
  expect((await runHandler(each, [1, 1])).effects).toHaveLength(1);
  await expect(runHandler(each, [1, 2])).rejects.toThrow(/different request/);
  await expect(runHandler(each, [2], { requests: { pay: 1 } })).rejects.toThrow(/different/);
  const forgets = runHandler((_, attempt) => void perform(attempt, "pay", 1));
  await expect(forgets).rejects.toThrow(/not awaited/);
});

test.each(["", "pay ana", "-a", "é", "a".repeat(65)])("%j is not a name", async (name) => {
  await expect(runHandler((_, it) => perform(it, name, 1))).rejects.toThrow(/invalid effect name/);
  await expect(runHandler((_, it) => it.checkpoint(name))).rejects.toThrow(/invalid checkpoint/);
});
