// Agents that use the OpenAI and Anthropic clients without a framework.

import Anthropic from "@anthropic-ai/sdk";
import { betaZodTool } from "@anthropic-ai/sdk/helpers/beta/zod";
import OpenAI, { toFile } from "openai";
import { zodResponseFormat } from "openai/helpers/zod";
import { z } from "zod";
import { durableFetch } from "../../src/fetch.js";
import { runStep } from "../../src/index.js";
import type { Case, Cases, Env } from "../differential/case.js";
import type { Reply, Script } from "./provider.js";
import type { Json } from "./wire-formats.js";

interface Context extends Env {
  openai: OpenAI;
  anthropic: Anthropic;
  lookup(input: object): Promise<string>;
}

type Agent = Omit<Case, "build"> & { run(context: Context): Promise<unknown> };

const model = "gpt-5.2";
const user = (content = "Hi") => [{ role: "user" as const, content }];
const CHAT = { model, messages: user() };
const CHAT_STREAM = { ...CHAT, stream: true, stream_options: { include_usage: true } } as const;
const CLAUDE = { model: "claude-sonnet-4-6", max_tokens: 1000, messages: user() };
const TOOL = { name: "lookup", description: "Finds an order", parameters: {} };

const greeting: Script = () => ({ reasoning: "Hmm", text: ["Hé", "llo 🙂"], outputTokens: 20_000 });
const lookups: Script = ({ turn, results }) => {
  const calls: Reply["calls"] = ["1", "2"].map((order) => ["lookup", { order, all: true }]);
  return turn === 0 ? { reasoning: "Hmm", calls } : { text: results };
};
const failingOnce =
  (failure: Reply): Script =>
  ({ index }) =>
    index === 0 ? failure : { text: "Hello" };

const agents: Record<string, Agent> = {
  "a tool loop on Chat Completions": {
    script: lookups,
    kills: 4,
    async run({ openai, lookup }) {
      const messages: Json[] = user();
      for (;;) {
        const reply = await openai.chat.completions.create({ model, messages });
        const message: Json = reply.choices[0]?.message;
        if (!message.tool_calls) return reply;
        messages.push(message);
        for (const { id, function: call } of message.tool_calls) {
          const content = await lookup(JSON.parse(call.arguments));
          messages.push({ role: "tool", tool_call_id: id, content });
        }
      }
    },
  },
  "runTools with a stream": {
    script: lookups,
    kills: 4,
    run({ openai, lookup, event }) {
      const tool = { ...TOOL, function: lookup, parse: JSON.parse };
      return openai.chat.completions
        .runTools({ ...CHAT_STREAM, tools: [{ type: "function", function: tool }] })
        .on("chunk", (chunk) => event(chunk))
        .finalContent();
    },
  },
  "parallel tools on streamed Responses": {
    script: lookups,
    kills: 4,
    async run({ openai, lookup, event }) {
      const stream = openai.responses.stream({ model, input: "Hi" }).on("event", event);
      const { id, output } = await stream.finalResponse();
      const results = output
        .filter((it) => it.type === "function_call")
        .map(async ({ call_id, arguments: json }) => {
          const output = await lookup(JSON.parse(json));
          return { type: "function_call_output" as const, call_id, output };
        });
      const input = await Promise.all(results);
      return openai.responses.create({ model, input, previous_response_id: id });
    },
  },
  "Anthropic's tool runner": {
    script: lookups,
    kills: 4,
    async run({ anthropic, lookup, event }) {
      const inputSchema = z.object({ order: z.string() });
      const tools = [betaZodTool({ ...TOOL, inputSchema, run: lookup })];
      for await (const it of anthropic.beta.messages.toolRunner({ ...CLAUDE, tools })) event(it);
    },
  },
  "streamed Messages": {
    script: lookups,
    async run({ anthropic, event }) {
      const stream = anthropic.messages.stream(CLAUDE).on("streamEvent", (it) => event(it));
      return stream.finalMessage();
    },
  },
  "a long reply": {
    script: greeting,
    async run({ openai, event }) {
      for await (const it of await openai.chat.completions.create(CHAT_STREAM)) event(it);
      return openai.responses.create({ model, input: "Hi" });
    },
  },
  "a reply that ends at the request's own limit": {
    script: greeting,
    run: ({ openai }) => openai.chat.completions.create({ ...CHAT, max_completion_tokens: 8192 }),
  },
  "structured output and the raw response": {
    script: () => ({ text: '{"cents":5}', headers: { "x-request-id": "req_1" } }),
    async run({ openai }) {
      const response_format = zodResponseFormat(z.object({ cents: z.number() }), "price");
      const parsed = openai.chat.completions.parse({ ...CHAT, response_format });
      const { data, response, request_id } = await parsed.withResponse();
      return [data, response.status, response.url, request_id, [...response.headers]];
    },
  },
  "parallel conversations": {
    script: ({ messages }) => ({ text: `re: ${messages[0]?.content}` }),
    kills: 4,
    run({ openai, anthropic }) {
      const branch = async (input: string) => {
        const { output_text } = await openai.responses.create({ model, input });
        return anthropic.messages.create({ ...CLAUDE, messages: user(output_text) });
      };
      return Promise.all(["a", "b"].map(branch));
    },
  },
  "a rate limit": {
    script: failingOnce({ status: 429, headers: { "retry-after-ms": "1" } }),
    run: ({ openai }) => openai.chat.completions.create(CHAT),
  },
  "a caught error": {
    script: failingOnce({ status: 400, fields: { code: "context_length_exceeded" } }),
    kills: 2,
    async run({ openai, event }) {
      await openai.chat.completions.create(CHAT).catch((it) => event(it, it.code, it.status));
      return openai.chat.completions.create({ model, messages: user("Shorter") });
    },
  },
  "an uncaught error": {
    script: () => ({ status: 401 }),
    throws: "AuthenticationError",
    run: ({ anthropic }) => anthropic.messages.create(CLAUDE),
  },
  "an error within a stream": {
    script: () => ({ raw: [{ choices: [] }, { error: { type: "invalid_request_error" } }] }),
    throws: "APIError",
    async run({ openai, event }) {
      for await (const it of await openai.chat.completions.create(CHAT_STREAM)) event(it);
    },
  },
  "embeddings, token counts and uploads": {
    script: () => ({ raw: { data: [{ embedding: "AACAPw==" }], usage: { prompt_tokens: 500 } } }),
    kills: 3,
    run: async ({ openai, anthropic }) => [
      await openai.embeddings.create({ model: "text-embedding-3-small", input: ["a", "b"] }),
      await anthropic.messages.countTokens(CLAUDE),
      await openai.files.create({ file: await toFile(Buffer.from("a")), purpose: "user_data" }),
    ],
  },
  "an endpoint without a price": {
    script: () => ({}),
    refused: /POST \/provider\/images\/generations (cannot be recorded|is unknown)/,
    run: ({ openai }) => openai.images.generate({ prompt: "A cat" }),
  },
  "a model without a price": {
    script: greeting,
    refused: /the price of \S+homemade is unknown/,
    run: ({ openai }) => openai.chat.completions.create({ ...CHAT, model: "homemade" }),
  },
};

function contextOf(env: Env, hasToolSteps: boolean): Context {
  const options = { baseURL: env.url, apiKey: "none", fetch: env.durable ? durableFetch() : fetch };
  const find = async (input: object) => {
    env.effect("lookup", input);
    return `Found ${JSON.stringify(input)}`;
  };
  return {
    ...env,
    openai: new OpenAI(options),
    anthropic: new Anthropic(options),
    lookup: (input) => (hasToolSteps ? runStep("lookup", () => find(input)) : find(input)),
  };
}

function inTask({ run, ...rest }: Agent): Case {
  return { ...rest, build: (env) => run.bind(undefined, contextOf(env, env.durable)) };
}

/** Replay skips the step, so what its code sees counts as effects. */
function inStep({ run, throws, kills: _, ...rest }: Agent): Case {
  const build = (env: Env) => {
    let count = 0;
    const event = (...values: unknown[]) => env.effect(count++, ...values);
    const context = contextOf({ ...env, event }, false);
    const body = () => run(context).then(event, throws ? event : undefined);
    return env.durable ? async () => void (await runStep("agent", body)) : body;
  };
  return { ...rest, build };
}

export const cases: Cases = Object.fromEntries(
  Object.entries(agents).flatMap(([name, agent]) => [
    [`${name}, in a task`, inTask(agent)],
    [`${name}, in a step`, inStep(agent)],
  ]),
);
