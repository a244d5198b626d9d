// One request to a model, made by an attempt.

import type { Attempt } from "../worker/attempt.js";
import { type Budget, FREE, OUTPUT_TOKENS } from "./budget.js";
import { mayBeBilled, modelFailure } from "./failures.js";
import type { Generated, Model, Part, Request } from "./provider-types.js";
import { StreamRecorder } from "./stream-recorder.js";

/** The recorded result of a model call. */
export type Reply = Generated | { parts: Part[] };

export type Send = (model: Model, budget: Budget, attempt: Attempt) => Promise<Reply>;

export const generate: Send = async (model, budget, attempt) => {
  const request = withSignal(budget.admit(attempt), attempt);
  let generated: Generated;
  try {
    generated = await model.doGenerate(request);
  } catch (error) {
    if (request.abortSignal?.aborted || mayBeBilled(error)) budget.charge(attempt, undefined);
    else attempt.addCost(FREE); // a refused request must not cost its estimate
    throw modelFailure(error);
  }
  // The request's body repeats the conversation, and the response's headers may hold cookies.
  const { request: _, response: { headers: __, body: ___, ...response } = {}, ...rest } = generated;
  budget.charge(attempt, rest.usage, Buffer.byteLength(JSON.stringify(rest.content)));
  const reply = { ...rest, response };
  warnIfCut(reply, request, attempt);
  return reply;
};

export const stream: Send = async (model, budget, attempt) => {
  const request = withSignal(budget.admit(attempt), attempt);
  const recorder = new StreamRecorder(attempt);
  let isBilled = false;
  try {
    const response = await model.doStream(request);
    isBilled = true;
    await recorder.read(response.stream);
  } catch (error) {
    isBilled ||= mayBeBilled(error);
    throw modelFailure(error);
  } finally {
    if (isBilled || request.abortSignal?.aborted) {
      budget.charge(attempt, recorder.usage, recorder.outputBytes);
    } else attempt.addCost(FREE);
  }
  warnIfCut({ parts: recorder.parts }, request, attempt);
  return { parts: recorder.parts };
};

/** Returns the part of a reply that has its usage and finish reason. */
export function endOf(reply: Reply): Pick<Generated, "usage" | "finishReason"> | undefined {
  return "parts" in reply ? reply.parts.findLast((part) => part.type === "finish") : reply;
}

export function withSignal<T extends { abortSignal?: AbortSignal | undefined }>(
  options: T,
  { signal }: Attempt,
): T {
  const { abortSignal: own } = options;
  return { ...options, abortSignal: own ? AbortSignal.any([own, signal]) : signal };
}

function warnIfCut(reply: Reply, { maxOutputTokens }: Request, attempt: Attempt): void {
  if (maxOutputTokens !== OUTPUT_TOKENS || endOf(reply)?.finishReason.unified !== "length") return;
  const message =
    `the reply was cut at ${OUTPUT_TOKENS} tokens, the default under a budget; ` +
    "set maxOutputTokens to allow more";
  attempt.log(message);
  console.warn(`standfast: ${attempt.task}/${attempt.step}: ${message}`);
}
