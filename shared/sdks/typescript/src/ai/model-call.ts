// One request to a model, made by an attempt.

import type { MeteredCall } from "../models/budget.js";
import type { Attempt } from "../worker/attempt.js";
import { mayBeBilled } from "./failures.js";
import type { Generated, Model, Request, Streamed } from "./provider-types.js";
import { safeHeaders } from "./stored-errors.js";
import { type StoredPart, StreamRecorder } from "./stream-recorder.js";
import { type End, usageOf } from "./usage.js";

export type StreamedReply = Omit<Streamed, "stream"> & { parts: StoredPart[] };
/** The result of a model call. */
export type Reply = Generated | StreamedReply;

export type Send = (
  model: Model,
  request: Request,
  call: MeteredCall,
  attempt: Attempt,
) => Promise<Reply>;

export const generate: Send = async (model, request, call) => {
  let reply: Generated;
  try {
    reply = await model.doGenerate(request);
  } catch (error) {
    if (request.abortSignal?.aborted || mayBeBilled(error)) call.charge(undefined);
    throw error;
  }
  const { content } = reply;
  call.charge(usageOf(reply, content, request), Buffer.byteLength(JSON.stringify(content)));
  return reply;
};

export const stream: Send = async (model, request, call, attempt) => {
  const recorder = new StreamRecorder(attempt);
  const { parts } = recorder;
  let isBilled = false;
  try {
    const { stream, ...metadata } = await model.doStream(request);
    isBilled = true;
    await recorder.read(stream);
    return { ...metadata, parts };
  } catch (error) {
    isBilled ||= mayBeBilled(error);
    throw error;
  } finally {
    if (isBilled || request.abortSignal?.aborted) {
      call.charge(usageOf(endOf({ parts }), parts, request), recorder.outputBytes);
    }
  }
};

/** Leaves out the raw bodies, which repeat the conversation and the reply. */
export function storable({ request, response: whole, ...rest }: Reply): object {
  const { headers, body: _, ...response }: Generated["response"] = whole ?? {};
  // AI SDK 7 reports the URL, whose user or query may be a key.
  const { url = "" } = (request ?? {}) as { url?: string };
  const address = URL.canParse(url) ? new URL(url) : undefined;
  return {
    ...rest,
    request: address && { url: address.origin + address.pathname },
    response: { ...response, headers: headers && safeHeaders(headers) },
  };
}

/** Returns the part of a reply that has its usage and finish reason. */
export function endOf(reply: Reply): End | undefined {
  return "parts" in reply ? reply.parts.findLast((part) => part.type === "finish") : reply;
}

export function withSignal<T extends { abortSignal?: AbortSignal | undefined }>(
  options: T,
  { signal }: Attempt,
): T {
  const { abortSignal: own } = options;
  return { ...options, abortSignal: own ? AbortSignal.any([own, signal]) : signal };
}
