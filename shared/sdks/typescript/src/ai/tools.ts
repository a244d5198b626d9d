// Wraps a set of tools, and checks their options.

import type { InferToolInput, InferToolOutput, Tool, ToolSet } from "ai";
import { activeTask, misuse } from "../functions/context.js";
import {
  CALL_OPTIONS,
  type Result,
  type SensitiveOption,
  type StepOptions,
  TASK_OPTIONS,
} from "../functions/definitions.js";
import { BUILT_IN } from "../functions/operations.js";
import type { Class } from "../functions/own-data/classes.js";
import { checkOptions } from "../options.js";
import { mergeSensitive } from "../values/sensitive.js";
import { checkName } from "../worker/attempt.js";
import { delegateOf } from "./delegate.js";
import { HANDLING, noteTool } from "./guard.js";
import type { CallContext, ExecutableTool } from "./provider-types.js";
import { ToolStep } from "./tool-step.js";
import { Transcript } from "./transcript.js";

/**
 * The options of a tool's steps. A tool that throws or exceeds its `timeout` runs again only if it
 * has `retry`. For `queue`, `concurrency` or `rate`, `delegate` to a step.
 */
export interface ToolOptions<Output = never>
  extends Omit<StepOptions<Output>, "queue" | "concurrency" | "rate"> {
  /** The name of the steps, also in `lease.tools`. The default is the tool's name. */
  name?: string;
  /**
   * With `false`, the tool is not a step but part of the task's code: every replay runs it, and it
   * can call steps and wrapped agents.
   */
  durable?: boolean;
}

export interface ToolSetOptions<Tools extends ToolSet> {
  /** Options by tool name. */
  tools?: {
    [Name in keyof Tools]?: ToolOptions<Result<OutputOf<Tools[Name]>>> &
      SensitiveOption<ValuesOf<Tools[Name]>>;
  };
  /**
   * A tool's own options replace these, but add to `sensitive`. Tools that `delegate` only take
   * `approval` and `sensitive`.
   */
  toolDefaults?: Omit<ToolOptions, "name" | "once" | "undo" | "durable">;
  /** Classes without a codec whose instances a tool returns, throws or adds to the task's data. */
  classes?: readonly Class[];
  /** Returns the requests of `needsApproval` and `toolApproval` to your code, not to the inbox. */
  interruptions?: boolean;
}

/** Wrapped tools have the same types as the originals. */
export type DurableTools<Tools extends ToolSet> = Tools;

type OutputOf<T> = T extends Tool ? InferToolOutput<T> : unknown;
type ValuesOf<T> = T extends Tool ? InferToolInput<T> | InferToolOutput<T> : unknown;

const TOOL_DEFAULTS = CALL_OPTIONS.filter((option) => option !== "undo" && option !== "once");
const TOOL_OPTIONS = [...CALL_OPTIONS, "name", "durable"];

export function wrapTools<Tools extends ToolSet>(
  tools: Tools,
  {
    tools: declared = {},
    toolDefaults = {},
    classes = [],
    interruptions = false,
  }: ToolSetOptions<Tools>,
  modelStep: string,
): DurableTools<Tools> {
  if (typeof tools !== "object" || tools === null || Array.isArray(tools) || isPromise(tools)) {
    throw new TypeError("tools: expected an object of tools by name");
  }
  if (!Array.isArray(classes) || classes.some((it) => typeof it !== "function")) {
    throw new TypeError("classes: expected an array of classes");
  }
  if (typeof interruptions !== "boolean") throw new TypeError("interruptions: expected a boolean");
  checkOptions(toolDefaults, TOOL_DEFAULTS);
  const options = new Map<string, ToolOptions | undefined>(Object.entries(declared));
  const executable = Object.keys(tools).filter((key) => typeof tools[key]?.execute === "function");
  checkOptions(declared, executable);
  const owners = new Map([[modelStep, "the model"]]);
  const entries = Object.entries(tools).map(([key, given]) => {
    noteTool(key);
    if (!executable.includes(key)) return [key, given];
    const tool = given as ExecutableTool;
    const { approval, ...shared } = toolDefaults;
    const target = delegateOf(tool.execute);
    const defaultApproval = target ? approval || undefined : approval;
    try {
      checkOptions(options.get(key) ?? {}, [...(target ? TASK_OPTIONS : []), ...TOOL_OPTIONS]);
      const { durable = true, ...own } = options.get(key) ?? {};
      if (durable === false) return [key, withCaller(key, tool, asTaskCode(tool, own))];
      const { name = stepName(key, modelStep), ...rest } = {
        ...(!target && shared),
        ...own,
        ...mergeSensitive(toolDefaults, own),
      };
      checkName("step", name);
      const owner = BUILT_IN.has(name) ? "a built-in step" : owners.get(name);
      if (owner) throw new TypeError(`the step name "${name}" belongs to ${owner}; set \`name\``);
      owners.set(name, `the tool ${key}`);
      const step = new ToolStep(
        key,
        tool,
        { name, defaultApproval, ...rest },
        classes,
        interruptions,
      );
      return [key, withCaller(key, tool, step.wrapped())];
    } catch (error) {
      throw new TypeError(`tools.${key}: ${(error as Error).message}`);
    }
  });
  return Object.fromEntries(entries);
}

function asTaskCode(tool: ExecutableTool, options: object): object {
  const [option = tool.needsApproval && "needsApproval"] = Object.keys(options);
  if (option) throw new TypeError(`\`${option}\` needs a step, so remove \`durable: false\``);
  const execute = (input: unknown, context: CallContext) => {
    const task = activeTask();
    if (task) Transcript.of(task.execution)?.noteCall(input, context);
    return tool.execute(input, context);
  };
  return { ...tool, execute, [HANDLING]: "task code" };
}

/** Copies the hidden property that lets a tool call other tools. */
function withCaller(key: string, original: ExecutableTool, wrapped: object): object {
  const caller = original.experimental_toolCaller;
  if (!caller) return wrapped;
  const bind = (tools: object) => {
    const task = activeTask();
    if (!task) return caller.bind?.(tools);
    const error = misuse(
      `the tool ${key} calls other tools from generated code, which a task cannot replay; remove ` +
        "`experimental_toolCallers`, or run the agent with unwrapped tools in runStep()",
    );
    task.execution.fail(error);
    throw error;
  };
  const value = caller.type === "local" ? { ...caller, bind } : caller;
  return Object.defineProperty(wrapped, "experimental_toolCaller", { value });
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
