// Wraps a set of tools, and checks their options.

import type { InferToolInput, InferToolOutput, Tool, ToolSet } from "ai";
import type { Result, StepOptions } from "../functions/definitions.js";
import { BUILT_IN } from "../functions/operations.js";
import { checkOptions } from "../plan.js";
import { checkName } from "../worker/attempt.js";
import { delegateOf } from "./delegate.js";
import { type ExecutableTool, ToolStep } from "./tool-step.js";

/** The options of a tool's steps. For `queue`, `concurrency` or `rate`, `delegate` to a step. */
export interface ToolOptions<Output = never>
  extends Omit<StepOptions<Output>, "queue" | "concurrency" | "rate"> {
  /** The name of the steps, also in `lease.tools`. The default is the tool's name. */
  name?: string;
}

export interface ToolSetOptions<Tools extends ToolSet> {
  /** Options by tool name. */
  tools?: { [Name in keyof Tools]?: ToolOptions<Result<OutputOf<Tools[Name]>>> };
  /** A tool's own options replace these. Tools that `delegate` only take `approval`. */
  toolDefaults?: Omit<ToolOptions, "name" | "undo">;
}

/** Tools whose outputs have passed through JSON. */
export type DurableTools<Tools extends ToolSet> = {
  [Name in keyof Tools]: DurableTool<Tools[Name]>;
};

type DurableTool<T> = [OutputOf<T>] extends [Result<OutputOf<T>>]
  ? T
  : Tool<InputOf<T>, Result<OutputOf<T>>>;

type InputOf<T> = T extends Tool ? InferToolInput<T> : unknown;
type OutputOf<T> = T extends Tool ? InferToolOutput<T> : unknown;

export function wrapTools<Tools extends ToolSet>(
  tools: Tools,
  { tools: declared = {}, toolDefaults = {} }: ToolSetOptions<Tools>,
  modelStep: string,
): DurableTools<Tools> {
  if (typeof tools !== "object" || tools === null || Array.isArray(tools) || isPromise(tools)) {
    throw new TypeError("tools: expected an object of tools by name");
  }
  const options = new Map<string, ToolOptions | undefined>(Object.entries(declared));
  const executable = Object.keys(tools).filter((key) => typeof tools[key]?.execute === "function");
  checkOptions(declared, executable);
  const owners = new Map([[modelStep, "the model"]]);
  const entries = Object.entries(tools).map(([key, given]) => {
    if (!executable.includes(key)) return [key, given];
    const tool = given as ExecutableTool;
    const { approval } = toolDefaults;
    const defaults = delegateOf(tool.execute) ? approval && { approval } : toolDefaults;
    try {
      const { name = stepName(key, modelStep), ...rest } = { ...defaults, ...options.get(key) };
      checkName("step", name);
      const owner = BUILT_IN.has(name) ? "a built-in step" : owners.get(name);
      if (owner) throw new TypeError(`the step name "${name}" belongs to ${owner}; set \`name\``);
      owners.set(name, `the tool ${key}`);
      return [key, new ToolStep(name, tool, rest).wrapped()];
    } catch (error) {
      throw new TypeError(`tools.${key}: ${(error as Error).message}`);
    }
  });
  return Object.fromEntries(entries);
}

/** A name that a step cannot have gets the prefix `tool.`. */
function stepName(tool: string, modelStep: string): string {
  const name = tool.replace(/[^\w.-]/gu, "_");
  const isTaken = BUILT_IN.has(name) || name === modelStep;
  return isTaken || !/^[A-Za-z0-9]/.test(name) ? `tool.${name}` : name;
}

function isPromise(value: object): boolean {
  return typeof (value as Promise<unknown>).then === "function";
}
