// Reads the billable quantities of a request and its reply.

import { HOSTED_CALLS, type RequestSize } from "../models/budget.js";
import { type HostedCalls, hostedName } from "../models/fees.js";
import type { Usage } from "../models/prices.js";
import type { Generated, Part, Request } from "./provider-types.js";

export type End = Pick<Generated, "usage" | "finishReason" | "providerMetadata">;

/** The options and metadata of providers that affect a price. */
interface Terms {
  serviceTier?: string;
  service_tier?: string;
  speed?: string;
  maxToolCalls?: number;
  maxCompletionTokens?: number;
  max_completion_tokens?: number;
  thinking?: { budgetTokens?: number };
  reasoningConfig?: { budgetTokens?: number };
}

/** The fields of providers' own usage that the AI SDK does not convert. */
interface RawUsage {
  service_tier?: string;
  speed?: string;
  cache_creation?: { ephemeral_1h_input_tokens?: number };
  server_tool_use?: { web_search_requests?: number };
  prompt_tokens_details?: { audio_tokens?: number };
  completion_tokens_details?: { audio_tokens?: number };
}

export function sizeOf(request: Request, provider: string, inputTokens: number): RequestSize {
  const terms = termsOf(request.providerOptions, provider);
  const { anthropic, bedrock } = (request.providerOptions ?? {}) as Record<string, Terms>;
  const hosted = (request.tools ?? []).flatMap((tool): HostedCalls[] => {
    if (tool.type !== "provider") return [];
    const calls = tool.args.maxUses ?? terms.maxToolCalls ?? HOSTED_CALLS;
    return [[hostedName(tool.id, tool.args), Number(calls)]];
  });
  const expectedCalls = (kind: string) => hosted.find(([name]) => name.includes(kind))?.[1];
  return {
    inputTokens,
    outputLimit:
      terms.maxCompletionTokens ?? terms.max_completion_tokens ?? request.maxOutputTokens,
    // These providers add their thinking budget to `maxOutputTokens`.
    extraOutput: (anthropic?.thinking ?? bedrock?.reasoningConfig)?.budgetTokens,
    tier: terms.serviceTier ?? terms.service_tier,
    speed: terms.speed,
    hosted,
    hasHourCache: hasHourCache(request),
    webSearches: expectedCalls("web_search"),
    fileSearches: expectedCalls("file_search"),
  };
}

export function usageOf(
  end: End | undefined,
  content: (Part | Generated["content"][number])[],
  request: Request,
): Usage | undefined {
  const output = end?.usage?.outputTokens.total;
  if (!end || output === undefined) return undefined;
  const { total: input = 0, cacheRead, cacheWrite } = end.usage.inputTokens;
  const raw = (end.usage.raw ?? {}) as RawUsage;
  const metadata: Terms = Object.assign({}, ...Object.values(end.providerMetadata ?? {}));
  const hosted = content.flatMap((part) => {
    if (part.type !== "tool-call" || !part.providerExecuted) return [];
    const tool = request.tools?.find(({ name }) => name === part.toolName);
    if (!tool && part.dynamic) return []; // The tools of an MCP server can have any name.
    return tool?.type === "provider" ? hostedName(tool.id, tool.args) : part.toolName;
  });
  const count = (kind: string) => hosted.filter((id) => id.includes(kind)).length;
  return {
    ...{ input, output, cacheRead, cacheWrite },
    cacheWrite1h:
      raw.cache_creation?.ephemeral_1h_input_tokens ?? (hasHourCache(request) ? cacheWrite : 0),
    inputAudio: raw.prompt_tokens_details?.audio_tokens ?? 0,
    outputAudio: raw.completion_tokens_details?.audio_tokens ?? 0,
    webSearches: raw.server_tool_use?.web_search_requests ?? count("web_search"),
    fileSearches: count("file_search"),
    tier: metadata.serviceTier ?? raw.service_tier ?? undefined,
    speed: raw.speed ?? undefined,
    hosted: hosted.map((name) => [name, 1]),
  };
}

/** A request may have options for other providers too, which this one ignores. */
function termsOf(options: Request["providerOptions"] = {}, provider: string): Terms {
  const [name = ""] = provider.split(".");
  return { ...(/^(azure|gateway)$/.test(name) && options.openai), ...options[name] };
}

function hasHourCache(request: Request): boolean {
  const parts = request.prompt.flatMap(({ content }): unknown => content);
  return [request, ...request.prompt, ...parts, ...(request.tools ?? [])].some((it) =>
    JSON.stringify((it as Partial<Request>).providerOptions)?.includes('"ttl":"1h"'),
  );
}
