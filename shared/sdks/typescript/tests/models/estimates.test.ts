// The estimate of a request's input, which is charged if the provider reports no usage.

import { expect, test } from "vitest";
import { CHAT } from "../../src/fetch/apis.js";
import { Conversation } from "../../src/fetch/conversation.js";

test("a reply counts towards the request that continues it, but not towards a repeated one", () => {
  const request = (...texts: string[]) =>
    new Conversation(CHAT, { messages: texts.map((content) => ({ role: "user", content })) });
  const first = request("Write an essay");
  first.count(20_000, "reply-1");
  expect(request("Write an essay").tokens).toBe(first.tokens);
  expect(request("Write an essay", "Shorter").tokens).toBeGreaterThan(20_000);
});
