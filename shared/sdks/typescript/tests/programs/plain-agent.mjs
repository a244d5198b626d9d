import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { ToolLoopAgent, tool } from "ai";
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

const agent = new ToolLoopAgent({ model, tools, instructions: "Help customers." });

async function support({ ticket }) {
  return (await agent.generate({ prompt: ticket })).text;
}

console.log(await support({ ticket: process.argv[2] }));
