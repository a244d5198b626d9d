// A scripted provider that lasts for one test, and an AI SDK model for it.

import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { onTestFinished } from "vitest";
import { Provider, type Script } from "../models/provider.js";

export type { ChatRequest, Reply, Script } from "../models/provider.js";
export { calling, PRICE, USAGE } from "../models/provider.js";

export async function scripted(script: Script, name = "scripted", modelId = "test") {
  // As with a real provider, a repeated request gets other tool call IDs.
  const provider = new Provider(async (it) => ({ id: it.index + 1, ...(await script(it)) }));
  const { url, requests } = await provider.start();
  onTestFinished(() => provider.close());
  return { url, requests, model: createOpenAICompatible({ name, baseURL: url })(modelId) };
}
