// Tests the agent in skipped time: `node --test app.test.mts`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { crashAtEveryBoundary, runTask } from "standfast/testing";
import { support } from "./app.mts";

test("a question is answered", async () => {
  const run = await runTask(support, { ticket: "Where is order 17?" });
  assert.equal(run.output, "Order 17 has shipped.");
});

test("one refund is sent wherever the worker crashes", async () => {
  const run = await crashAtEveryBoundary(
    support,
    { ticket: "Please refund order 17" },
    // Steps without a fake really run.
    { fakes: { refund: () => "Refunded." }, approvals: { refund: ["approve"] } },
  );
  assert.equal(run.effects.length, 1);
});
