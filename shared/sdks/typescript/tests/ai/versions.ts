// The tests in this folder run with each supported major version of the AI SDK.

export const AI_SDK_VERSION = process.env.AI_SDK_VERSION === "7" ? 7 : 6;

/** The names under which AI SDK 7 and its providers are installed beside version 6. */
export const AI_SDK_7: Record<string, string> = Object.fromEntries(
  ["ai", "@ai-sdk/anthropic", "@ai-sdk/mcp", "@ai-sdk/openai", "@ai-sdk/openai-compatible"].map(
    (name) => [name, `${name}-v7`],
  ),
);
