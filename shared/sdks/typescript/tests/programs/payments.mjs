// A worker with two approved payments. The test replaces the amount, and builds it in several ways.

import { appendFileSync } from "node:fs";
import { generateText, jsonSchema } from "ai";
import { App, runStep } from "standfast";
import { durable } from "standfast/ai";

const AMOUNT = 101010;

const app = new App({ name: process.env.APP, build: `pays-${AMOUNT}` });
const send = (cents) => appendFileSync("ledger", `${cents}\n`);

const pay = app.step("pay", ({ cents }) => send(cents), { approval: true });
app.task("step", () => pay({ cents: AMOUNT }));

app.task("closure", () => runStep("pay", () => send(AMOUNT), { approval: true }));

const model = {
  specificationVersion: "v3",
  provider: "openai",
  modelId: "gpt-4o",
  supportedUrls: {},
  doGenerate: async () => ({
    content: [{ type: "tool-call", toolCallId: "1", toolName: "charge", input: "{}" }],
    finishReason: { unified: "tool-calls", raw: "tool_calls" },
    usage: { inputTokens: { total: 1 }, outputTokens: { total: 1 } },
    warnings: [],
  }),
};
const terms = { inputSchema: jsonSchema({ type: "object" }), needsApproval: true };
const charge = { ...terms, execute: (_, options) => send(options.experimental_context.cents) };

async function ask(tools, cents) {
  const settings = { ...durable({ model, tools }), experimental_context: { cents } };
  await generateText({ ...settings, prompt: "Pay" });
}

app.task("tool", () => ask({ charge }, AMOUNT));
app.task("own-tool", () => ask({ charge: { ...terms, execute: () => send(AMOUNT) } }, 0));

void app.run();
