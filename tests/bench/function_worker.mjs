// The TypeScript worker of functions.py.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { App } from "standfast";

// 9,000 characters of Base64, so 200 turns make 1.8 MB. Random, so that compression gains little.
const REPLY_BYTES = 6750;

const app = new App();

const think = app.step("think", ({ messages }) => ({
  role: "assistant",
  n: messages.length,
  content: randomBytes(REPLY_BYTES).toString("base64url"),
}));
const clock = app.step("clock", () => performance.now());
const refund = app.step("refund", () => "refunded", { approval: true });

app.task("converse", async ({ size }) => {
  const messages = [];
  for (let turn = 0; turn < size; turn++) {
    messages.push(await think({ messages }));
    assert.equal(messages.at(-1).n, turn);
  }
  return JSON.stringify(messages).length;
});

app.task("repeat", async ({ size }) => {
  const times = [];
  while (times.length < size) times.push(await clock());
  return times;
});

app.task("wait", async ({ size }) => {
  const messages = [await think({ messages: [] })];
  messages.push({ role: "tool", content: await refund({ cents: size }) });
  return messages.at(-1).content;
});

await app.run({ concurrency: 8 });
