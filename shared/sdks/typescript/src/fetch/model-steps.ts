// Runs each request of a task's own code as a step.

import { Snapshot } from "../codec.js";
import { CallCancelled, StepFailed } from "../errors.js";
import { stepHandler } from "../functions/bodies.js";
import { type CallSpec, outputOf } from "../functions/call.js";
import type { TaskScope } from "../functions/context.js";
import { type Registry, type StepOptions, stepFields } from "../functions/definitions.js";
import { BUILT_IN } from "../functions/operations.js";
import { type Release, releaseStream } from "../functions/streams.js";
import { FREE } from "../models/budget.js";
import { MODEL_ATTEMPTS, ModelError } from "../models/failures.js";
import { expandCost } from "../plan.js";
import { type Attempt, checkName } from "../worker/attempt.js";
import type { Cost } from "../worker/costs.js";
import { classifyResponse } from "../worker/outcome.js";
import { dataOf, parseObject, splitEvents } from "./events.js";
import { Exchange } from "./exchange.js";
import type { StoredReply, StoredResponse } from "./records.js";
import { readReply, storedError, storedReply } from "./records.js";
import type { ModelRequest, Outgoing } from "./request.js";
import { failedResponse, responseOf, streamOf } from "./responses.js";

export const STEP_OPTIONS = ["name", "retry", "timeout", "cost", "throwOnFailure", "sensitive"];

export interface ModelStepOptions
  extends Pick<StepOptions, "retry" | "timeout" | "cost" | "throwOnFailure" | "sensitive"> {
  /** The name of the steps, also in `lease.tools`. The default is `model`. */
  name?: string;
}

/** The data of a step's error, from which the client's own error is rebuilt. */
interface FailureData {
  reply?: StoredResponse;
  isUnanswered?: true;
}

export class ModelSteps {
  private readonly name: string;
  private readonly fields: Record<string, unknown>;
  private readonly estimate: Cost | undefined;

  constructor({ name = "model", cost, ...rest }: ModelStepOptions) {
    checkName("step", name);
    if (BUILT_IN.has(name)) throw new TypeError(`name: "${name}" is built in; choose another name`);
    this.name = name;
    this.fields = stepFields({ ...rest, retry: rest.retry ?? MODEL_ATTEMPTS });
    this.estimate = expandCost(cost)?.estimate;
  }

  /** `timeoutMs` limits each attempt's wait for the response's headers. */
  async call(task: TaskScope, request: ModelRequest, timeoutMs?: number): Promise<Response> {
    const { execution, prefix } = task;
    try {
      const spec = this.spec(request, execution.definition.registry, timeoutMs);
      const reply = (await execution.call(prefix, spec)) as StoredReply;
      if (reply.tokens) request.conversation.count(reply.tokens, reply.id);
      const { outgoing, body } = request;
      if (!body.stream) return replay(outgoing, reply);
      const release = releaseStream(execution, true);
      return replay(outgoing, reply, { ...release, textEvents: countTextEvents(request, reply) });
    } catch (error) {
      return replayFailure(request.outgoing, error);
    }
  }

  private spec(request: ModelRequest, registry: Registry, timeoutMs?: number): CallSpec {
    const { name } = this;
    const { api, body, budget, outgoing } = request;
    const { identity: conversation, newMessages } = request.conversation;
    const args = api.usage
      ? { model: budget.pricing.model, conversation, new_messages: newMessages }
      : { request: outgoing.label };
    const cost = { estimate: api.usage ? { ...budget.estimate, ...this.estimate } : FREE };
    const run = (_: unknown, attempt: Attempt) => send(request, attempt, timeoutMs);
    return {
      name: api.usage ? name : "request",
      target: `model:${api.name}${body.stream ? ":stream" : ""}`,
      kind: "inline",
      args: new Snapshot({ conversation }, "prompt"),
      step: { uses: name, ...this.fields, cost, args: new Snapshot(args, "prompt") },
      body: stepHandler({ name, output: "json" }, run, registry),
      read: (entry) => readReply(entry.step, outputOf(entry)),
      isInterruptible: true,
      signal: outgoing.signal,
    };
  }
}

async function send(request: ModelRequest, attempt: Attempt, timeoutMs?: number) {
  const { outgoing } = request;
  const timeout = new AbortController();
  const expire = () => timeout.abort(new Error(`it timed out after ${timeoutMs} ms`));
  const timer = timeoutMs === undefined ? undefined : setTimeout(expire, timeoutMs);
  const exchange = new Exchange(request, attempt, {
    isOwnStep: true,
    signal: AbortSignal.any([attempt.signal, timeout.signal]),
    onHeaders: () => clearTimeout(timer),
  });
  try {
    const response = await exchange.run();
    if (!exchange.failure) return storedReply(response, exchange, outgoing);
    throw withData(exchange.failure, { reply: storedError(response, exchange.unread, outgoing) });
  } catch (error) {
    if (!exchange.isUnanswered || attempt.signal.aborted) throw error;
    const reason = outgoing.redact(String((error as Error).cause ?? error));
    const failure = new ModelError(`${outgoing.url.host} did not respond: ${reason}`);
    throw withData(failure, { isUnanswered: true });
  } finally {
    clearTimeout(timer);
  }
}

function withData(error: Error, data: FailureData): Error {
  return Object.assign(error, data);
}

/** Counts the events before the first tool call. A reader may start each tool as it arrives. */
function countTextEvents({ api }: ModelRequest, { body = "" }: StoredReply): number {
  const events = splitEvents(body);
  const isCall = ({ type }: { type: string }) => type === "tool-call";
  const first = events.findIndex((it) =>
    [...(api.deltas?.(parseObject(dataOf(it)) ?? {}) ?? [])].some(isCall),
  );
  // A client may stop reading at the last event, rather than at the end.
  return first < 0 ? events.length - 1 : first;
}

function replay(
  outgoing: Outgoing,
  stored: StoredResponse,
  release?: Release & { textEvents: number },
): Response {
  const { metadata, body = "", ...head } = stored;
  const source = splitEvents(body).values();
  let count = 0;
  const next = async () => {
    if (release) await (count++ < release.textEvents ? release.text : release.rest);
    return source.next();
  };
  const events = body && streamOf(release ? { next } : source, outgoing.signal);
  return responseOf(outgoing, { ...head, headers: metadata }, events);
}

/** Makes the client throw what it would have thrown without a step. */
function replayFailure(outgoing: Outgoing, error: unknown): Response {
  if (error instanceof CallCancelled) outgoing.signal?.throwIfAborted();
  const { reply, isUnanswered }: FailureData = error instanceof StepFailed ? error.data : {};
  if (isUnanswered) throw error;
  if (reply?.body === undefined) return failedResponse(outgoing, error);
  const response = replay(outgoing, reply);
  response.headers.set("x-should-retry", "false"); // the step has done the retries
  classifyResponse(response, () => error);
  return response;
}
