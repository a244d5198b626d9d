// Agents for text, structured output, streaming, workflows, middleware and provider errors.

import { createAnthropic } from "@ai-sdk/anthropic";
import {
  APICallError,
  extractReasoningMiddleware,
  generateObject,
  generateText,
  type LanguageModel,
  Output,
  smoothStream,
  streamText,
  ToolLoopAgent,
  wrapLanguageModel,
} from "ai";
import { z } from "zod";
import type { Case, Cases, Env } from "../../differential/case.js";
import { calling, type Script } from "../../models/provider.js";
import { messagesOf } from "../portable.js";
import { doubler, inputSchema, observe, openai, prompt, settings } from "./parts.js";

const echo: Script = ({ messages }) => ({ text: ["re: ", String(messages.at(-1)?.content)] });
const refusal = { status: 400, text: "too long", headers: { "x-request-id": "r1" } };

function streamed(modelOf: (env: Env) => LanguageModel): Case {
  return {
    script: ({ turn }) =>
      turn
        ? { text: ["It ", "is ", "4"] }
        : { reasoning: "Hm, yes", calls: [["double", { n: 2 }]] },
    kills: 3,
    build: (env) => () => {
      const agent = settings(env, { model: modelOf(env), tools: { double: doubler(env) } });
      return observe(env, streamText({ ...agent, prompt }).fullStream);
    },
  };
}

export const generation: Cases = {
  "a stream of Chat Completions": streamed((env) => openai(env).chat("gpt-5")),
  "a stream of Responses": streamed((env) => openai(env)("gpt-5")),
  "a stream of Messages": streamed(({ url }) =>
    createAnthropic({ baseURL: url, apiKey: "none" })("claude-sonnet-4-5"),
  ),
  "a long reply": {
    script: () => ({ text: ["first half", "second half"], outputTokens: 12_000 }),
    limits: { usd: 1 },
    build: (env) => async () => {
      const { text, finishReason, usage } = await generateText({ ...settings(env), prompt });
      return { text, finishReason, usage };
    },
  },
  "a reply at the request's own limit": {
    script: () => ({ text: ["first half", "second half"], outputTokens: 200 }),
    build: (env) => async () =>
      (await generateText({ ...settings(env), prompt, maxOutputTokens: 100 })).finishReason,
  },
  "partial structured output": {
    script: () => ({ text: ['{"n":', "1", "2}"] }),
    build: (env) => () => {
      const output = Output.object({ schema: inputSchema });
      return observe(env, streamText({ ...settings(env), prompt, output }).partialOutputStream);
    },
  },
  "a smoothed stream of UI messages": {
    script: () => ({ text: ["one tw", "o three"] }),
    build: (env) => () => {
      const experimental_transform = smoothStream({ delayInMs: null });
      const result = streamText({ ...settings(env), prompt, experimental_transform });
      return observe(env, result.toUIMessageStream());
    },
  },
  "an orchestrator with parallel workers": {
    script: (state) => (state.response_format ? { text: '{"parts":["a","b"]}' } : echo(state)),
    build: (env) => async () => {
      const { model } = settings(env);
      const schema = z.object({ parts: z.array(z.string()) });
      const { object } = await generateObject({ model, schema, prompt });
      const work = async (part: string) => (await generateText({ model, prompt: part })).text;
      return work((await Promise.all(object.parts.map(work))).join());
    },
  },
  "a chat with a history and a file": {
    script: ({ turn }) => ({ text: `reply ${turn}` }),
    build: (env) => async () => {
      const file = { type: "file", mediaType: "image/png", data: Uint8Array.of(1, 2) } as const;
      const question = { role: "user" as const, content: [file] };
      const first = await generateText({ ...settings(env), messages: [question] });
      const messages = [question, ...(await messagesOf(first)), question];
      return (await generateText({ ...settings(env), messages })).text;
    },
  },
  "call options, prepareStep and callbacks": {
    script: calling(["double", { n: 1 }]),
    build(env) {
      const { model } = settings(env, { model: openai(env).chat("gpt-4o-mini") });
      const agent = new ToolLoopAgent({
        ...settings(env, { tools: { double: doubler(env) } }),
        callOptionsSchema: inputSchema,
        prepareCall: ({ options, ...rest }) => ({ ...rest, instructions: `User ${options.n}` }),
        prepareStep: ({ stepNumber }) => (stepNumber > 0 ? { model, activeTools: [] } : {}),
        onStepFinish: ({ content, usage, response }) =>
          env.event(content, usage, response.headers?.["content-type"]),
      });
      return async () => (await agent.generate({ prompt, options: { n: 7 } })).totalUsage;
    },
  },
  "middleware around a wrapped model": {
    script: () => ({ text: "<think>Hm</think>Yes" }),
    build: (env) => async () => {
      const middleware = extractReasoningMiddleware({ tagName: "think" });
      const model = wrapLanguageModel({ model: settings(env).model as never, middleware });
      return (await generateText({ model, prompt })).content;
    },
  },
  "a fallback after a provider's error": {
    script: (state) => (state.messages[0]?.content === prompt ? refusal : echo(state)),
    kills: 2,
    build: (env) => async () => {
      const error = await generateText({ ...settings(env), prompt }).catch((it) => it);
      if (!APICallError.isInstance(error)) throw error;
      const { statusCode, responseBody, responseHeaders, isRetryable, data, url } = error;
      env.event(error, statusCode, responseBody, isRetryable, data, url);
      env.event(responseHeaders?.["x-request-id"]);
      return (await generateText({ ...settings(env), prompt: "Shorter" })).text;
    },
  },
  "an uncaught provider's error": {
    script: () => refusal,
    throws: "APICallError",
    build: (env) => () => generateText({ ...settings(env), prompt }),
  },
  "a provider's error in a stream": {
    script: () => refusal,
    build: (env) => async () => {
      const onError = ({ error }: { error: unknown }) => env.event(error);
      for await (const part of streamText({ ...settings(env), prompt, onError }).fullStream) {
        if (part.type === "error") return APICallError.isInstance(part.error);
      }
    },
  },
};
