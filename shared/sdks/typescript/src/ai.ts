// Runs the model calls and tool calls of the Vercel AI SDK as steps.

import type { generateText, LanguageModel, ToolSet } from "ai";
import { IS_V7, installGuard, SENSITIVE } from "./ai/guard.js";
import { durableModel, MODEL_STEP, type ModelOptions } from "./ai/model.js";
import type { Model } from "./ai/provider-types.js";
import { convertToolApproval } from "./ai/tool-approval.js";
import { type DurableTools, type ToolSetOptions, wrapTools } from "./ai/tools.js";
import { checkOptions } from "./options.js";
import { mergeSensitive } from "./values/sensitive.js";

export { delegate } from "./ai/delegate.js";
export { durableModel, type ModelOptions } from "./ai/model.js";
export type { DurableTools, ToolOptions, ToolSetOptions } from "./ai/tools.js";
export { App } from "./app.js";
export { unrecorded } from "./functions/own-data/ownership.js";
export type { Fees } from "./models/fees.js";
export type { Price } from "./models/prices.js";

installGuard();

type Settings<Tools extends ToolSet> = Parameters<typeof generateText<Tools>>[0];

/** The `toolApproval` setting, if the installed AI SDK has it. */
type ApprovalSetting<Tools extends ToolSet> = Pick<
  Settings<Tools>,
  Extract<keyof Settings<ToolSet>, "toolApproval"> & keyof Settings<Tools>
>;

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
  agent: { model: LanguageModel; tools?: Tools } & NoInfer<ApprovalSetting<Tools>>,
  options: DurableOptions<NoInfer<Tools>> = {},
): NoInfer<{ model: Model; tools: DurableTools<Tools> }> {
  checkOptions(agent, ["model", "tools", ...(IS_V7 ? ["toolApproval"] : [])]);
  checkOptions(options, ["model", "tools", "toolDefaults", "classes", "interruptions"]);
  const { model, ...rest } = options;
  const { toolApproval } = agent as { toolApproval?: unknown };
  const tools = wrapTools(agent.tools ?? ({} as Tools), rest, model?.name ?? MODEL_STEP);
  const sensitive = Object.values(tools).flatMap((it) => Object(it)[SENSITIVE] ?? []);
  return {
    model: durableModel(agent.model, { ...model, ...mergeSensitive(model ?? {}, { sensitive }) }),
    tools,
    ...(toolApproval !== undefined && {
      toolApproval: rest.interruptions ? toolApproval : convertToolApproval(toolApproval, tools),
    }),
  };
}

/** Wraps tools like `durable`, without a model. */
export function durableTools<Tools extends ToolSet>(
  tools: Tools,
  options: ToolSetOptions<NoInfer<Tools>> = {},
): DurableTools<Tools> {
  checkOptions(options, ["tools", "toolDefaults", "classes", "interruptions"]);
  return wrapTools(tools, options, MODEL_STEP);
}
