// Runs the model calls and tool calls of the Vercel AI SDK as steps.

import type { LanguageModel, ToolSet } from "ai";
import { durableModel, MODEL_STEP, type ModelOptions } from "./ai/model.js";
import type { Model } from "./ai/provider-types.js";
import { type DurableTools, type ToolSetOptions, wrapTools } from "./ai/tools.js";
import { checkOptions } from "./plan.js";

export { delegate } from "./ai/delegate.js";
export { durableModel, type ModelOptions } from "./ai/model.js";
export type { Price } from "./ai/prices.js";
export type { DurableTools, ToolOptions, ToolSetOptions } from "./ai/tools.js";
export { App } from "./app.js";

export interface DurableOptions<Tools extends ToolSet> extends ToolSetOptions<Tools> {
  /** The options of the model's steps, and its price. */
  model?: ModelOptions;
}

/**
 * Wraps a model and its tools, so that each of their calls inside a task is a step. Spread the
 * result into the settings of `generateText`, `streamText` or `ToolLoopAgent`.
 *
 * @example new ToolLoopAgent({ ...durable({ model, tools }), instructions })
 */
export function durable<Tools extends ToolSet = Record<never, never>>(
  agent: { model: LanguageModel; tools?: Tools },
  options: DurableOptions<NoInfer<Tools>> = {},
): { model: Model; tools: DurableTools<Tools> } {
  checkOptions(agent, ["model", "tools"]);
  checkOptions(options, ["model", "tools", "toolDefaults"]);
  const { model, ...rest } = options;
  return {
    model: durableModel(agent.model, model),
    tools: wrapTools(agent.tools ?? ({} as Tools), rest, model?.name ?? MODEL_STEP),
  };
}

/** Wraps tools like `durable`, without a model. */
export function durableTools<Tools extends ToolSet>(
  tools: Tools,
  options: ToolSetOptions<NoInfer<Tools>> = {},
): DurableTools<Tools> {
  checkOptions(options, ["tools", "toolDefaults"]);
  return wrapTools(tools, options, MODEL_STEP);
}
