// The OpenAI and Anthropic clients behave the same with and without Standfast.

import { expect, test } from "vitest";
import { differential } from "../differential/suite.js";
import { cases } from "./client-cases.js";

const comparison = differential("tests/models/client-cases.ts", cases);

test("a client's timers leave no steps", () => {
  const { steps } = comparison("a tool loop on Chat Completions, in a task").killed;
  expect(steps).toEqual(["model-1", "lookup-1", "lookup-2", "model-2"]);
});

test.each(["task", "step"])("each call in a %s is charged once", (place) => {
  const usd = (name: string) => comparison(`${name}, in a ${place}`).killed.spent.usd;
  expect(usd("a long reply")).toBe(2 * (100 * 1.75 + 20_000 * 14));
  expect(usd("streamed Messages")).toBe(100 * 3 + 10 * 15);
  expect(usd("a rate limit")).toBe(100 * 1.75 + 10 * 14);
  expect(usd("embeddings, token counts and uploads")).toBe(500 * 0.02);
});
