// Hides the differences between AI SDK 6 and 7 from the tests.

import type { ModelMessage } from "ai";
import { AI_SDK_VERSION } from "./versions.js";

type Messages = { messages: ModelMessage[] };

/** Returns the settings that pass one context to all tools. */
export function withContext(context: object, tools: object): object {
  if (AI_SDK_VERSION === 6) return { experimental_context: context };
  const toolsContext = Object.fromEntries(Object.keys(tools).map((name) => [name, context]));
  return { toolsContext, runtimeContext: context };
}

export function contextOf<T>(options: object): T {
  return Reflect.get(options, AI_SDK_VERSION === 6 ? "experimental_context" : "context");
}

/** Returns the messages of all of a run's steps. */
export async function messagesOf(result: {
  response: Messages | PromiseLike<Messages>;
}): Promise<ModelMessage[]> {
  return Reflect.get(result, "responseMessages") ?? (await result.response).messages;
}
