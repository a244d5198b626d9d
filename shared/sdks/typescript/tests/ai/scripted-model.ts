// An OpenAI-compatible server on loopback whose replies come from a function.

import { createServer, type ServerResponse } from "node:http";
import { json } from "node:stream/consumers";
import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { onTestFinished } from "vitest";
import { listen } from "../rig.js";

export interface ChatRequest {
  messages: { role: string; content: string }[];
  stream?: boolean;
  max_tokens?: number;
}

export interface Reply {
  /** An array is streamed as several deltas. */
  text?: string | string[];
  reasoning?: string;
  /** Fixes the IDs of the reply and its tool calls. */
  id?: number;
  calls?: [name: string, input: unknown][];
  /** `null` omits the usage. */
  usage?: object | null;
  status?: number;
  headers?: Record<string, string>;
  /** Ends a stream before its finish reason. */
  isCut?: boolean;
}

/** `turn` counts the model's earlier replies, and `results` are those of the last tool calls. */
export type Script = (
  state: ChatRequest & { turn: number; results: string[] },
) => Reply | Promise<Reply>;

/** With `PRICE`, a call costs $0.002. */
export const USAGE = { prompt_tokens: 100, completion_tokens: 10 };
export const PRICE = { input: 15, output: 50 };

/** Makes one round of tool calls, and then repeats their results. */
export function calling(...calls: NonNullable<Reply["calls"]>): Script {
  return ({ turn, results }) => (turn === 0 ? { calls } : { text: results.join(" | ") });
}

export async function scripted(script: Script, provider = "scripted", modelId = "test") {
  const requests: ChatRequest[] = [];
  const server = createServer(async (incoming, response) => {
    const request = (await json(incoming)) as ChatRequest;
    requests.push(request);
    const { messages } = request;
    const turn = messages.filter(({ role }) => role === "assistant").length;
    const start = messages.findLastIndex(({ role }) => role !== "tool") + 1;
    const results = messages.slice(start).map(({ content }) => content);
    const reply = await script({ ...request, turn, results });
    respond(response, reply, reply.id ?? requests.length, request.stream);
  });
  const url = `http://${await listen(server)}`;
  onTestFinished(() => server.closeAllConnections());
  return {
    url,
    requests,
    model: createOpenAICompatible({ name: provider, baseURL: url })(modelId),
  };
}

function respond(response: ServerResponse, reply: Reply, id: number, isStream = false): void {
  const { status = 200, headers, text = [], reasoning, calls = [], usage = USAGE } = reply;
  response.writeHead(status, headers);
  if (status !== 200) return void response.end(JSON.stringify({ error: { message: text } }));
  // As with a real provider, a repeated request gets other tool call IDs.
  const tool_calls = calls.map(([name, input], index) => ({
    index,
    id: `call_${id}_${index}`,
    function: { name, arguments: JSON.stringify(input) },
  }));
  const finish_reason = calls.length > 0 ? "tool_calls" : "stop";
  const texts = [text].flat();
  const head = { id: `reply_${id}`, created: 1_700_000_000 };
  if (!isStream) {
    const message = { content: texts.join(""), reasoning_content: reasoning, tool_calls };
    const choices = [{ message, finish_reason }];
    return void response.end(JSON.stringify({ ...head, choices, usage }));
  }
  const send = (choice: object, more?: object) =>
    response.write(`data: ${JSON.stringify({ ...head, choices: [choice], ...more })}\n\n`);
  send({ delta: { reasoning_content: reasoning } });
  for (const content of texts) send({ delta: { content } });
  for (const call of tool_calls) send({ delta: { tool_calls: [call] } });
  if (!reply.isCut) send({ delta: {}, finish_reason }, { usage });
  response.end();
}
