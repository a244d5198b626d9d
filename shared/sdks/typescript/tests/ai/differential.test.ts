// Each agent behaves the same plainly, as a task, and with its worker killed after every step.

import { expect, test } from "vitest";
import { differential } from "../differential/suite.js";
import { cases } from "./agents/index.js";
import { AI_SDK_VERSION } from "./versions.js";

const comparison = differential("tests/ai/agents/index.ts", cases);

test("the tool after a restart charges the lowered price", () => {
  expect(comparison("a tool changes the context").killed.effects).toEqual([["charged", 80]]);
});

test("`needsApproval` asks an approver", () => {
  expect(comparison("needsApproval").killed.questions).toEqual(["pay-1"]);
});

test.runIf(AI_SDK_VERSION === 7).each(["by tool", "as a function"])(
  "`toolApproval` %s asks only about the held call",
  (form) => expect(comparison(`toolApproval ${form}`).killed.questions).toEqual(["pay-2"]),
);

test("with `interruptions`, only the option `approval` asks an approver", () => {
  expect(comparison("the application's own approval loop").killed.questions).toEqual(["wire-1"]);
});

test("a worker announces itself once", () => {
  expect(comparison("needsApproval").task.log?.match(/is serving default/g)).toHaveLength(1);
});
