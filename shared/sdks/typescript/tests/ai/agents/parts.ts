// The parts that the agents have in common.

import { createOpenAI } from "@ai-sdk/openai";
import {
  generateText,
  type LanguageModel,
  type ModelMessage,
  stepCountIs,
  type ToolSet,
  tool,
} from "ai";
import { z } from "zod";
import { type DurableOptions, durable } from "../../../src/ai.js";
import type { Env } from "../../differential/case.js";
import type { Reply, Script } from "../../models/provider.js";
import { messagesOf } from "../portable.js";

export const inputSchema = z.object({ n: z.number() });
export const prompt = "Hi";

export function openai({ url }: Env) {
  return createOpenAI({ baseURL: url, apiKey: "none" });
}

/** Returns an agent's settings. This is the only difference between a plain run and a task. */
export function settings(
  env: Env,
  given: { model?: LanguageModel; tools?: object; toolApproval?: unknown } = {},
  options: DurableOptions<ToolSet> = {},
) {
  const agent = { model: openai(env).chat("gpt-4o"), ...given, tools: given.tools as ToolSet };
  return { ...(env.durable ? durable(agent, options) : agent), stopWhen: stepCountIs(5) };
}

export function doubler(env: Env) {
  return tool({
    inputSchema,
    execute: ({ n }) => {
      env.effect("doubled", n);
      return { twice: 2 * n, n };
    },
  });
}

/** Makes each round of tool calls, and then repeats the last results. */
export function rounds(...all: NonNullable<Reply["calls"]>[]): Script {
  return ({ turn, results }) => (all[turn] ? { calls: all[turn] } : { text: results });
}

/** Approves every request as an application does. By default, a task receives none. */
export async function approving(
  agent: ReturnType<typeof settings>,
  onAsked?: (count: number) => void,
): Promise<string> {
  const messages: ModelMessage[] = [{ role: "user", content: prompt }];
  for (;;) {
    const result = await generateText({ ...agent, messages });
    const content = result.content.flatMap((part) =>
      part.type === "tool-approval-request" && !("isAutomatic" in part)
        ? { type: "tool-approval-response" as const, approvalId: part.approvalId, approved: true }
        : [],
    );
    if (content.length === 0) return result.text;
    onAsked?.(content.length);
    messages.push(...(await messagesOf(result)), { role: "tool", content });
  }
}

/** Reports the parts of a stream, without their timings and raw requests. */
export async function observe(env: Env, stream: AsyncIterable<object>): Promise<void> {
  const omitted = { request: undefined, response: undefined, performance: undefined };
  for await (const part of stream) env.event({ ...part, ...omitted });
}
