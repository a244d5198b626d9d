// Reads the requests, responses and stream events of the providers' HTTP APIs.

import { OUTPUT_TOKENS } from "../models/budget.js";
import type { Usage } from "../models/prices.js";

// biome-ignore lint/suspicious/noExplicitAny: the providers' JSON, in which any field may be missing
export type Json = any;

/** A piece of a reply. `input` continues the arguments of the call with the same ID. */
export type Delta =
  | { type: "text" | "reasoning"; text: unknown }
  | { type: "tool-call"; id: string; name?: string; input?: string };

export interface Api {
  /** Part of a step's fingerprint. */
  name: string;
  /** The field of a request that holds its conversation. */
  conversation: "messages" | "input";
  ownLimit(request: Json): number | undefined;
  /** Returns the fields that add an output limit to a request. */
  limit?(tokens: number, model: string, url: URL): object;
  /** Absent if the endpoint is free. */
  usage?(response: Json): Usage;
  isAtLimit?(response: Json): boolean;
  content?(response: Json): Delta[];
  deltas?(event: Json): Delta[];
  /** Adds an event to the fields that `usage` and `isAtLimit` read. Returns true at the reply's end. */
  collect?(response: Json, event: Json): boolean;
}

export function listOf(value: Json): Json[] {
  return Array.isArray(value) ? value.filter((item) => item != null) : [];
}

export function countOf(value: Json): number {
  return Number.isFinite(value) && value > 0 ? value : 0;
}

export const CHAT: Api = {
  name: "chat",
  conversation: "messages",
  ownLimit: (request) => countOf(request.max_completion_tokens ?? request.max_tokens) || undefined,
  // OpenAI's reasoning models reject `max_tokens`, and many other servers know nothing else.
  limit: (tokens, model, { hostname }) =>
    /\.(openai|azure)\.com$/.test(hostname) || /(^|[/.:])((chat)?gpt-(?!oss)|o\d\b)/.test(model)
      ? { max_completion_tokens: tokens }
      : { max_tokens: tokens },
  usage: (response) => openAiUsage(response, "prompt_tokens", "completion_tokens"),
  isAtLimit: ({ choices }) => listOf(choices).some((it) => it.finish_reason === "length"),
  content: chatDeltas,
  deltas: chatDeltas,
  collect(response, { choices, ...fields }) {
    Object.assign(response, withoutNulls(fields));
    response.choices ??= [];
    for (const { index = 0, finish_reason } of listOf(choices)) {
      if (!response.choices[index]?.finish_reason) response.choices[index] = { finish_reason };
    }
    return response.choices.length > 0 && response.choices.every((it: Json) => it.finish_reason);
  },
};

function chatDeltas({ choices }: Json): Delta[] {
  const choice = listOf(choices).find(({ index }) => !index);
  const message = choice?.delta ?? choice?.message ?? {};
  const calls = listOf(message.tool_calls).map((call): Delta => {
    const { name, arguments: json, input } = call.function ?? call.custom ?? {};
    return { type: "tool-call", id: String(call.index ?? call.id), name, input: json ?? input };
  });
  return [
    { type: "reasoning", text: message.reasoning_content ?? message.reasoning },
    { type: "text", text: message.content },
    ...calls,
  ];
}

export const RESPONSES: Api = {
  name: "responses",
  conversation: "input",
  ownLimit: (request) => countOf(request.max_output_tokens) || undefined,
  limit: (max_output_tokens) => ({ max_output_tokens }),
  usage(response) {
    // Opening a page and searching within it are free.
    const paid = listOf(response.output).filter((it) => (it.action?.type ?? "search") === "search");
    const types = paid.map(({ type }) => type);
    return {
      ...openAiUsage(response, "input_tokens", "output_tokens"),
      webSearches: types.filter((type) => type === "web_search_call").length,
      fileSearches: types.filter((type) => type === "file_search_call").length,
      hosted: types.map((type) => [type, 1]),
    };
  },
  isAtLimit: (response) => response.incomplete_details?.reason === "max_output_tokens",
  content: ({ output }) =>
    listOf(output).flatMap((item, index): Delta[] => {
      const { name, arguments: input = item.input } = item;
      if (name) return [{ type: "tool-call", id: String(index), name, input }];
      const type = item.type === "reasoning" ? "reasoning" : "text";
      return [...listOf(item.summary), ...listOf(item.content)].map(({ text }) => ({ type, text }));
    }),
  deltas({ type, delta, item, output_index }) {
    const call = { type: "tool-call", id: String(output_index) } as const;
    if (type === "response.output_text.delta") return [{ type: "text", text: delta }];
    if (/reasoning\w*_text\.delta$/.test(type)) return [{ type: "reasoning", text: delta }];
    if (/_call_(arguments|input)\.delta$/.test(type)) return [{ ...call, input: delta }];
    return type === "response.output_item.added" ? [{ ...call, name: item?.name }] : [];
  },
  collect(response, event) {
    Object.assign(response, event.response);
    return event.type === "response.completed" || event.type === "response.incomplete";
  },
};

export const MESSAGES: Api = {
  name: "messages",
  conversation: "messages",
  ownLimit: (request) => countOf(request.max_tokens) || undefined,
  limit: (max_tokens) => ({ max_tokens }),
  usage({ usage, content }) {
    // The totals leave out the tokens of a compaction.
    const parts = [usage, ...listOf(usage.iterations).filter((it) => it.type === "compaction")];
    const sum = (read: (part: Json) => unknown) =>
      parts.reduce((total, part) => total + countOf(read(part)), 0);
    const cacheRead = sum((it) => it.cache_read_input_tokens);
    const cacheWrite = sum((it) => it.cache_creation_input_tokens);
    const calls = listOf(content).filter(({ type }) => type === "server_tool_use");
    return {
      input: sum((it) => it.input_tokens) + cacheRead + cacheWrite,
      output: sum((it) => it.output_tokens),
      cacheRead,
      cacheWrite,
      cacheWrite1h: sum((it) => it.cache_creation?.ephemeral_1h_input_tokens),
      webSearches: countOf(usage.server_tool_use?.web_search_requests),
      tier: usage.service_tier ?? undefined,
      speed: usage.speed ?? undefined,
      hosted: calls.map(({ name }) => [name, 1]),
    };
  },
  isAtLimit: (response) => response.stop_reason === "max_tokens",
  content: ({ content }) =>
    listOf(content).flatMap((block, index) =>
      blockDeltas({ ...block, partial_json: JSON.stringify(block.input) }, index),
    ),
  deltas: (event) => blockDeltas(event.delta ?? event.content_block ?? {}, event.index),
  collect(response, { type, message, delta, usage, content_block }) {
    if (type === "message_start") Object.assign(response, message, { content: [] });
    else if (type === "content_block_start") response.content?.push(content_block);
    else if (type === "message_delta") {
      Object.assign(response, delta, { usage: { ...response.usage, ...withoutNulls(usage) } });
    }
    return Boolean(response.stop_reason) || type === "message_stop";
  },
};

function blockDeltas({ text, thinking, name, partial_json: input }: Json, index: number): Delta[] {
  if (name || input) return [{ type: "tool-call", id: String(index), name, input }];
  return [thinking ? { type: "reasoning", text: thinking } : { type: "text", text }];
}

export const EMBEDDINGS: Api = {
  name: "embeddings",
  conversation: "input",
  ownLimit: () => 0,
  usage: (response) => openAiUsage(response, "prompt_tokens", "completion_tokens"),
};

export const COMPACTION: Api = {
  name: "compaction",
  conversation: "input",
  ownLimit: () => OUTPUT_TOKENS, // it accepts no limit, so the estimate has to do
  usage: (response) => openAiUsage(response, "input_tokens", "output_tokens"),
};

function openAiUsage({ usage, service_tier }: Json, input: string, output: string): Usage {
  const details = usage[`${input}_details`];
  return {
    input: countOf(usage[input]),
    output: countOf(usage[output]),
    cacheRead: countOf(details?.cached_tokens),
    cacheWrite: countOf(details?.cache_write_tokens),
    inputAudio: countOf(details?.audio_tokens),
    outputAudio: countOf(usage[`${output}_details`]?.audio_tokens),
    tier: service_tier ?? undefined,
  };
}

function withoutNulls(fields: Json): object {
  return Object.fromEntries(Object.entries(fields ?? {}).filter(([, value]) => value !== null));
}
