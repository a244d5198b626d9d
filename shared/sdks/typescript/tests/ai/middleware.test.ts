// An app's middleware around the steps of an AI SDK agent.

import { tool } from "ai";
import { expect, test } from "vitest";
import { z } from "zod";
import { durable } from "../../src/ai.js";
import { AgentRig, ask } from "./agent-rig.js";
import { calling, scripted } from "./scripted-model.js";

const rig = new AgentRig();

test("middleware wraps model calls and tools", async () => {
  const { model } = await scripted(calling(["lookUp", {}]));
  const lookUp = tool({ inputSchema: z.object({}), execute: () => "found" });
  const agent = durable({ model, tools: { lookUp } });
  const steps: string[] = [];
  const app = rig.app().middleware((call, next) => {
    if (call.kind === "step") steps.push(call.step);
    return next();
  });
  expect((await rig.run(() => ask(agent), {}, app)).output).toBe("found");
  expect(steps).toEqual(["model-1", "lookUp-1", "model-2"]);
});
