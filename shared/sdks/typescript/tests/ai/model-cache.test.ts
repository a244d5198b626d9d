// A middleware that keeps a model's replies in a module.

import { randomUUID } from "node:crypto";
import { type LanguageModelMiddleware, wrapLanguageModel } from "ai";
import { expect, test } from "vitest";
import { durableModel } from "../../src/ai.js";
import { waitForSignal } from "../../src/index.js";
import { AgentRig, ask } from "./agent-rig.js";
import { scripted } from "./scripted-model.js";

const rig = new AgentRig();

/** Starts a task that asks twice, and replays it in between. */
async function askTwice(place: "inside" | "around", second: string, isCacheLost: boolean) {
  const replies = new Map<string, never>();
  const middleware: LanguageModelMiddleware = {
    specificationVersion: "v3",
    async wrapGenerate({ doGenerate, params }) {
      const key = JSON.stringify(params);
      return replies.get(key) ?? replies.getOrInsert(key, (await doGenerate()) as never);
    },
  };
  const { model: plain, requests } = await scripted(() => ({ text: randomUUID() }));
  const model =
    place === "inside"
      ? durableModel(wrapLanguageModel({ model: plain, middleware }))
      : wrapLanguageModel({ model: durableModel(plain), middleware });
  const seen = new Set<string>();
  const task = await rig.start(async () => {
    seen.add(await ask({ model }, "generate", "first"));
    await waitForSignal("go");
    return ask({ model }, "generate", second);
  });
  await rig.suspended(task.id, "signal.go-1");
  if (isCacheLost) replies.clear();
  await task.signal("go");
  return { task, requests, seen };
}

test.each([false, true])("inside the step, it changes no replay (lost: %s)", async (isLost) => {
  const { task, requests, seen } = await askTwice("inside", "first", isLost);
  const isHit = seen.has(await rig.result(task));
  expect([seen.size, isHit, requests.length]).toEqual([1, !isLost, isLost ? 2 : 1]);
  expect(await rig.calls(task.id)).toEqual(["model-1", "signal.go-1", "model-2"]);
});

test.each([
  ["a new call", "first", true],
  ["a recorded call", "second", false],
])("around the step, a hit for %s stops with the rewrite", async (_, second, isLost) => {
  const { task, requests } = await askTwice("around", second, isLost);
  await expect(task.result()).rejects.toThrow("pass the model, with its middleware, to durable(");
  expect(requests).toHaveLength(1);
});
