// Runs each call of a language model as a step.

import { gateway, type LanguageModel, wrapLanguageModel } from "ai";
import { Snapshot } from "../codec.js";
import { stepHandler } from "../functions/bodies.js";
import { activeAttempt, activeTask, type TaskScope } from "../functions/context.js";
import { type StepOptions, stepFields } from "../functions/definitions.js";
import type { Execution } from "../functions/execution.js";
import { BUILT_IN } from "../functions/operations.js";
import { checkOptions, expandCost } from "../plan.js";
import { type Attempt, checkName } from "../worker/attempt.js";
import { Costs } from "../worker/costs.js";
import { Budget } from "./budget.js";
import { withUncertainEffect } from "./failures.js";
import { endOf, generate, type Reply, type Send, stream } from "./model-call.js";
import { pack, unpack } from "./packing.js";
import { type Price, type Pricing, pricingOf } from "./prices.js";
import { Prompt, type TokenCounts } from "./prompt.js";
import type { Generated, Model, Part, Request } from "./provider-types.js";

export const MODEL_STEP = "model";
const STEP_OPTIONS = ["retry", "timeout", "cost", "throwOnFailure"] as const;

export interface ModelOptions extends Pick<StepOptions, (typeof STEP_OPTIONS)[number]> {
  /** The name of the steps, also in `lease.tools`. The default is `model`. */
  name?: string;
  /**
   * Replaces the price in `@pydantic/genai-prices`: dollars per million tokens, or the name of
   * another listed model, such as `openai/gpt-4o`.
   */
  price?: Price | string;
}

/** The model calls that are running in each attempt. An attempt reserves their total. */
const running = new WeakMap<Attempt, Set<Budget>>();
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
        const reply = steps.call(stream, params) as Promise<{ parts: Part[] }> | undefined;
        return reply ? { stream: await replay(reply) } : doStream();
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
  private readonly counts = new WeakMap<Execution, TokenCounts>();

  constructor(
    private readonly model: Model,
    options: ModelOptions,
  ) {
    checkOptions(options, ["name", "price", ...STEP_OPTIONS]);
    const { name = MODEL_STEP, price, cost, ...rest } = options;
    checkName("step", name);
    if (BUILT_IN.has(name)) throw new TypeError(`name: "${name}" is built in; choose another name`);
    this.name = name;
    this.label = `${model.provider}/${model.modelId}`;
    this.fields = stepFields(rest);
    this.estimate = expandCost(cost)?.estimate;
    this.pricing = pricingOf(model, price);
  }

  /** Returns `undefined` outside tasks and steps. */
  call(send: Send, request: Request): Promise<Reply> | undefined {
    const [task, attempt] = [activeTask(), activeAttempt()];
    if (task) return this.asStep(task, send, request);
    return attempt && this.inStep(attempt, send, request);
  }

  private async asStep(task: TaskScope, send: Send, request: Request): Promise<Reply> {
    const { execution, prefix } = task;
    const { name, model } = this;
    const counts = this.counts.get(execution) ?? new Map();
    this.counts.set(execution, counts);
    const prompt = new Prompt(request);
    const budget = new Budget(this.label, this.pricing, request, prompt.tokens(counts));
    const conversation = prompt.identity;
    const args = { model: this.label, conversation, new_messages: prompt.newMessages };
    // With an estimate, the server delays the call until it fits, without using up its attempts.
    const cost = { estimate: { ...budget.estimate, ...this.estimate } };
    const output = await execution.call(prefix, {
      name,
      target: `model:${send === stream ? "stream" : "generate"}`,
      kind: "inline",
      args: new Snapshot({ conversation }, "prompt"),
      step: { uses: name, ...this.fields, cost, args: new Snapshot(args, "prompt") },
      body: stepHandler(
        { name, output: "json" },
        async (_, attempt) => pack(await send(model, budget, attempt)),
        execution.definition.registry,
      ),
      isInterruptible: true,
      signal: request.abortSignal,
    });
    const reply = unpack(output) as Reply;
    // The next request can refer to reasoning tokens that its messages do not contain.
    const { inputTokens: input, outputTokens } = endOf(reply)?.usage ?? {};
    if (input?.total) prompt.count(counts, input.total + (outputTokens?.total ?? 0));
    return reply;
  }

  private async inStep(attempt: Attempt, send: Send, request: Request): Promise<Reply> {
    const tokens = new Prompt(request).tokens(undefined);
    const budget = new Budget(this.label, this.pricing, request, tokens);
    const calls = running.get(attempt) ?? new Set();
    running.set(attempt, calls.add(budget));
    try {
      const total = new Costs();
      for (const { estimate } of calls) total.add(estimate);
      if (attempt.limited.length > 0) await attempt.reserve(total.total());
      return await send(this.model, budget, attempt);
    } catch (error) {
      throw attempt.effectKey === undefined ? error : withUncertainEffect(error);
    } finally {
      calls.delete(budget);
    }
  }
}

/**
 * Streams a recorded reply. A failure breaks the stream: `streamText` would only log a rejected
 * request, and the task would complete with the text of the previous turn.
 */
async function replay(reply: Promise<{ parts: Part[] }>): Promise<ReadableStream<Part>> {
  await Promise.allSettled([reply]);
  return new ReadableStream({
    async start(controller) {
      for (const part of (await reply).parts) controller.enqueue(part);
      controller.close();
    },
  });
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
