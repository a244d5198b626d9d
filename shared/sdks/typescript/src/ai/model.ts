// Runs each call of a language model as a step.

import { gateway, type LanguageModel, wrapLanguageModel } from "ai";
import { Snapshot } from "../codec.js";
import { CallCancelled } from "../errors.js";
import { stepHandler } from "../functions/bodies.js";
import { activeAttempt, activeTask, type TaskScope } from "../functions/context.js";
import { type StepOptions, stepFields } from "../functions/definitions.js";
import { lostContext } from "../functions/direct-calls.js";
import type { Execution } from "../functions/execution.js";
import { BUILT_IN } from "../functions/operations.js";
import { releaseStream } from "../functions/streams.js";
import { Budget } from "../models/budget.js";
import { MODEL_ATTEMPTS, refuseModelApproval, withUncertainEffect } from "../models/failures.js";
import type { Fees } from "../models/fees.js";
import { type Price, type Pricing, pricingOf } from "../models/prices.js";
import { checkOptions } from "../options.js";
import { expandCost } from "../plan.js";
import { nextIteration } from "../real-timers.js";
import { mergeSensitive } from "../values/sensitive.js";
import { type Attempt, checkName } from "../worker/attempt.js";
import { attemptsWithTools, failureInStep, modelFailure, readReply } from "./failures.js";
import { noteModelCall, sensitiveFields } from "./guard.js";
import {
  endOf,
  generate,
  type Reply,
  type Send,
  type StreamedReply,
  storable,
  stream,
  withSignal,
} from "./model-call.js";
import { pack, unpack } from "./packing.js";
import { Prompt, type TokenCounts } from "./prompt.js";
import type { Generated, Model, Part, Request, Streamed } from "./provider-types.js";
import { Steering, type ToUserMessage } from "./steering.js";
import { originalParts } from "./stream-recorder.js";
import { Transcript } from "./transcript.js";
import { sizeOf } from "./usage.js";

export const MODEL_STEP = "model";
const STEP_OPTIONS = ["retry", "timeout", "cost", "throwOnFailure", "sensitive"] as const;

export interface ModelOptions extends Pick<StepOptions, (typeof STEP_OPTIONS)[number]> {
  /** The name of the steps, also in `lease.tools`. The default is `model`. */
  name?: string;
  /**
   * Replaces the price in `@pydantic/genai-prices`: dollars per million tokens, or the name of
   * another listed model, such as `openai/gpt-4o`.
   */
  price?: Price | string;
  /** Dollars per call of each paid tool that the provider runs, other than searches. */
  fees?: Fees;
  /**
   * In a conversation with `busy: "steer"`, the model receives the messages that arrive during a
   * turn. A function converts each of them, and `false` leaves them to your code.
   */
  steer?: boolean | ToUserMessage;
}

/** The models that `durableModel` returned, and the models that they wrap. */
const wrapped = new WeakMap<Model, Model>();

/**
 * Wraps a model. Inside a task, each call is a step. Inside a step, its cost and deltas belong to
 * that step. Elsewhere the model is unchanged.
 */
export function durableModel(model: LanguageModel, options: ModelOptions = {}): Model {
  const resolved = resolve(model);
  const inner = wrapped.get(resolved) ?? resolved;
  const steps = new ModelSteps(inner, options);
  const outer = wrapLanguageModel({
    model: inner,
    middleware: {
      specificationVersion: "v3",
      wrapGenerate: ({ params, doGenerate }) =>
        (steps.call(generate, params) as Promise<Generated> | undefined) ?? doGenerate(),
      wrapStream: async ({ params, doStream }) => {
        const reply = steps.call(stream, params) as Promise<StreamedReply> | undefined;
        if (!reply) return doStream();
        return reply.then(
          (stored) => replay(stored, params.abortSignal),
          (error) => {
            if (activeAttempt() && Object(error).isRetryable) throw error;
            return broken(error, params.abortSignal);
          },
        );
      },
    },
  });
  wrapped.set(outer, inner);
  return outer;
}

class ModelSteps {
  private readonly name: string;
  private readonly label: string;
  private readonly fields: Record<string, unknown>;
  private readonly estimate: Record<string, number> | undefined;
  private readonly pricing: Pricing;
  private readonly steer: boolean | ToUserMessage;
  private readonly counts = new WeakMap<Execution, TokenCounts>();

  constructor(
    private readonly model: Model,
    options: ModelOptions,
  ) {
    refuseModelApproval(options);
    checkOptions(options, ["name", "price", "fees", "steer", ...STEP_OPTIONS]);
    const { name = MODEL_STEP, price, fees, cost, steer = true, ...rest } = options;
    if (typeof steer !== "boolean" && typeof steer !== "function") {
      throw new TypeError("steer: expected true, false or a function that converts a message");
    }
    checkName("step", name);
    if (BUILT_IN.has(name)) throw new TypeError(`name: "${name}" is built in; choose another name`);
    this.name = name;
    this.steer = steer;
    this.label = `${model.provider}/${model.modelId}`;
    this.fields = stepFields({ ...rest, retry: rest.retry ?? MODEL_ATTEMPTS });
    this.estimate = expandCost(cost)?.estimate;
    this.pricing = pricingOf(model, price, fees);
  }

  /** Returns `undefined` outside tasks and steps. */
  call(send: Send, request: Request): Promise<Reply> | undefined {
    const [task, attempt] = [activeTask(), activeAttempt()];
    if (task) return this.asStep(task, send, request);
    const refusal = lostContext(`the model ${this.label}`);
    if (refusal) throw refusal;
    return attempt && this.inStep(attempt, send, request);
  }

  private async asStep(task: TaskScope, send: Send, given: Request): Promise<Reply> {
    const { execution, prefix } = task;
    const { name, model, steer } = this;
    noteModelCall(execution, given);
    const noteReply = Transcript.of(execution)?.noteRequest(given);
    const steering = steer && Steering.of(execution);
    const convert = typeof steer === "function" ? steer : undefined;
    const request = steering ? await steering.apply(given, model, convert) : given;
    // The AI SDK takes a stop for a tool's error and continues, which must not fail the cleanup.
    if (execution.conversation && execution.cleanup?.hasBegun) throw execution.cleanup.error;
    const counts = this.counts.getOrInsert(execution, new Map());
    const prompt = new Prompt(request);
    const budget = this.budget(request, prompt.tokens(counts));
    const conversation = prompt.identity;
    const args = { model: this.label, conversation, new_messages: prompt.newMessages };
    // With an estimate, the server delays the call until it fits, without using up its attempts.
    const cost = { estimate: { ...budget.estimate, ...this.estimate } };
    const body = (_: unknown, attempt: Attempt) =>
      this.spend(send, request, budget, { attempt, isOwnStep: true }).then(
        (reply) => pack(storable(reply)),
        (error) => Promise.reject(modelFailure(error)),
      );
    const masking = mergeSensitive(this.fields, { sensitive: sensitiveFields(execution) });
    const call = execution.call(prefix, {
      name,
      target: `model:${send === stream ? "stream" : "generate"}`,
      kind: "inline",
      args: new Snapshot({ conversation }, "prompt"),
      step: { uses: name, ...this.fields, ...masking, cost, args: new Snapshot(args, "prompt") },
      body: stepHandler({ name, output: "json" }, body, execution.definition.registry),
      isInterruptible: true,
      signal: request.abortSignal,
      read: readReply,
    });
    const output = await call.catch((error) => {
      if (error instanceof CallCancelled) request.abortSignal?.throwIfAborted();
      throw error;
    });
    const reply = unpack(output) as Reply;
    noteReply?.(reply);
    // The next request can refer to reasoning tokens that its messages do not contain.
    const { inputTokens: input, outputTokens } = endOf(reply)?.usage ?? {};
    if (input?.total) prompt.count(counts, input.total + (outputTokens?.total ?? 0));
    return reply;
  }

  private async inStep(attempt: Attempt, send: Send, request: Request): Promise<Reply> {
    const budget = this.budget(request, new Prompt(request).tokens(undefined));
    try {
      return await this.spend(send, request, budget, { attempt, isOwnStep: false });
    } catch (error) {
      request.abortSignal?.throwIfAborted();
      if (attemptsWithTools.has(attempt) && Object(error).isRetryable) throw error;
      throw withUncertainEffect(failureInStep(error), attempt);
    }
  }

  private budget(request: Request, inputTokens: number): Budget {
    return new Budget(this.pricing, sizeOf(request, this.model.provider, inputTokens));
  }

  private spend(
    send: Send,
    request: Request,
    budget: Budget,
    { attempt, isOwnStep }: { attempt: Attempt; isOwnStep: boolean },
  ): Promise<Reply> {
    return budget.spend(attempt, { isOwnStep, signal: request.abortSignal }, async (call) => {
      const { outputLimit: maxOutputTokens } = call;
      const limited = maxOutputTokens === undefined ? request : { ...request, maxOutputTokens };
      const reply = await send(this.model, withSignal(limited, attempt), call, attempt);
      if (endOf(reply)?.finishReason.unified === "length") await call.refuseIfCut();
      return reply;
    });
  }
}

function replay({ parts, ...metadata }: StreamedReply, signal: AbortSignal | undefined): Streamed {
  const all = [...originalParts(parts)];
  const end = all.findIndex(
    (it) => it.type === "finish" || (it.type === "tool-call" && !it.providerExecuted),
  );
  const execution = activeTask()?.execution;
  const release = execution && releaseStream(execution, signal !== undefined);
  let next = 0;
  const pull = async (controller: ReadableStreamDefaultController<Part>) => {
    await (next < end ? release?.text : release?.rest);
    if (release) signal?.throwIfAborted();
    if (next < end) return controller.enqueue(all[next++] as Part);
    for (const part of all.slice(next)) controller.enqueue(part);
    controller.close();
  };
  return { ...metadata, stream: new ReadableStream<Part>({ pull }) };
}

/**
 * Reports a failure as an `error` part, and then breaks the stream. Otherwise `streamText` would
 * only log it, and the task would complete with the text of the previous turn.
 */
function broken(error: unknown, signal: AbortSignal | undefined): Streamed {
  const execution = activeTask()?.execution;
  const stream = new ReadableStream<Part>({
    async start(controller) {
      if (signal?.aborted) throw error;
      controller.enqueue({ type: "error", error });
      // Breaking a stream drops the parts that are still on their way.
      await (execution ? execution.hold(nextIteration) : nextIteration());
      throw error;
    },
  });
  return { stream };
}

function resolve(model: LanguageModel): Model {
  if (typeof model === "string") {
    return (globalThis.AI_SDK_DEFAULT_PROVIDER ?? gateway).languageModel(model) as Model;
  }
  if (typeof model?.doGenerate !== "function") {
    throw new TypeError('model: expected a language model or its ID, such as "openai/gpt-4o"');
  }
  if (model.specificationVersion === "v2") {
    throw new TypeError(`model: ${model.provider} is a provider for AI SDK 5; upgrade its package`);
  }
  // In AI SDK 7, this converts a model of AI SDK 6.
  return wrapLanguageModel({ model, middleware: [] });
}
