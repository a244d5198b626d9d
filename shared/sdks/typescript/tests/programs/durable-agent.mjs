import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { ToolLoopAgent, tool } from "ai";
import { App, durable } from "standfast/ai";
import { z } from "zod";

const { MODEL_URL, SHOP_URL } = process.env;
const model = createOpenAICompatible({ name: "openai", baseURL: MODEL_URL })("gpt-4o");
const inputSchema = z.object({ order: z.string() });
const shop = async (path) => (await fetch(SHOP_URL + path, { method: "POST" })).text();

const tools = {
  lookup: tool({ inputSchema, execute: ({ order }) => shop(`/lookup/${order}`) }),
  refund: tool({
    inputSchema,
    needsApproval: true,
    execute: ({ order }) => shop(`/refund/${order}`),
  }),
};

const agent = new ToolLoopAgent({ ...durable({ model, tools }), instructions: "Help customers." });

async function support({ ticket }) {
  return (await agent.generate({ prompt: ticket })).text;
}

const app = new App();
app.task("support", support, { lease: { limits: { usd: 2 } } });
await app.run();
