// Stops a task whose agent would run without the guarantees that its author expects.
//
// A wrapper cannot see the settings beside it, so this also listens to the AI SDK's telemetry
// events. It sends nothing anywhere.

import * as ai from "ai";
import { shared } from "../copies.js";
import { activeAttempt, activeTask, misuse } from "../functions/context.js";
import { LOCAL_TASK } from "../functions/direct-calls.js";
import type { Execution } from "../functions/execution.js";
import { SINCE } from "../functions/versions.js";
import { delegateOf } from "./delegate.js";
import type { CallContext, Request } from "./provider-types.js";
import type { ToolCall } from "./tool-call.js";

/** Marks a tool that `durable` has seen. As a property, it survives `{ ...tool }`. */
export const HANDLING = Symbol.for("standfast.tool");

/** The sensitive fields of a wrapped tool, which the model calls of its agent declare too. */
export const SENSITIVE = Symbol.for("standfast.tool.sensitive");

const EXPORTS = new Map<string, unknown>(Object.entries(ai));
export const IS_V7 = EXPORTS.has("registerTelemetry");

const TEXT_OPERATION = /^ai\.(generate|stream)(Text|Object)$/;

interface Tool {
  execute?: unknown;
  needsApproval?: unknown;
  [HANDLING]?: "step" | "task code";
  [SENSITIVE]?: string[];
}

interface StartEvent {
  operationId?: string;
  tools?: Record<string, Tool | undefined>;
  timeout?: { firstChunkMs?: number };
}

interface StepEvent {
  model?: { provider: string; modelId: string };
  content?: { type: string; isAutomatic?: boolean; toolCall?: { toolCallId: string } }[];
}

class Watch {
  /** The tools whose calls the AI SDK has neither run nor asked us about, by call ID. */
  readonly unhandled = new Map<string, { tool: string; signal: AbortSignal | undefined }>();
  /** The number of the AI SDK's unfinished steps. */
  openSteps = 0;
  /** The number of the task's model calls that belong to no unfinished step. */
  earlierCalls = 0;
  /** The names of the tools that an event has shown. */
  readonly checkedTools = new Set<string>();
  readonly sensitive = new Set<string>();

  constructor(readonly execution: Execution) {
    execution.returnChecks.push(() => {
      for (const { tool, signal } of this.unhandled.values()) {
        if (!signal?.aborted) throw misuse(unconverted(tool));
      }
    });
  }
}

/** The attempts that run tools, with their calls. */
export const toolAttempts = shared("tool attempts", () => new WeakMap<object, ToolCall>());
const watches = shared("agent watches", () => new WeakMap<Execution, Watch>());
/** The names of all tools that `durable` has seen in this process. */
const toolNames = shared("tool names", () => new Set<string>());

export function installGuard(): void {
  const register = EXPORTS.get(IS_V7 ? "registerTelemetry" : "registerTelemetryIntegration");
  const stepEnd = IS_V7 ? "onStepEnd" : "onStepFinish";
  shared(`agent guard ${stepEnd}`, () =>
    (register as (integration: object) => void)({
      onStart: listener(checkSettings),
      onStepStart: listener(startStep),
      [stepEnd]: listener(checkStep),
    }),
  );
}

/** Fails the task. The AI SDK would pass a thrown error to the model, or ignore it. */
export function stop(execution: Execution, error: unknown): Promise<never> {
  execution.fail(error);
  return new Promise(() => {});
}

/** A tool can be part of another tool's step, unless there is a `reason` for a step of its own. */
export function refuseInStep(tool: string, reason: string | undefined): void {
  const attempt = activeAttempt();
  if (!attempt || attempt.task.startsWith(LOCAL_TASK)) return;
  const execution = toolAttempts.get(attempt)?.execution;
  const isRestricted = attempt.restrictsTools || execution?.definition.options.lease?.tools;
  const setting = reason ?? (execution && isRestricted && "lease.tools");
  if (execution && !setting) return;
  const need = setting ? ` needs a step for \`${setting}\` and` : "";
  throw misuse(
    `the tool ${tool}${need} was called inside step ${attempt.step}, but steps ` +
      "cannot make durable calls; give the tool that runs this agent the option " +
      "`durable: false`, or define a task and use `execute: delegate(task)`",
  );
}

export function isStep(tool: Tool | undefined): boolean {
  return tool?.[HANDLING] === "step";
}

export function noteTool(name: string): void {
  toolNames.add(name);
}

/** Returns the sensitive fields of the tools that the task has passed to the AI SDK. */
export function sensitiveFields(execution: Execution): string[] {
  return [...watchOf(execution).sensitive];
}

export function noteToolCall(execution: Execution, call: CallContext, tool: string): void {
  watchOf(execution).unhandled.set(call.toolCallId, { tool, signal: call.abortSignal });
}

export function noteHandled(execution: Execution, id: string): void {
  watchOf(execution).unhandled.delete(id);
}

export function noteModelCall(execution: Execution, { prompt, tools = [] }: Request): void {
  const watch = watchOf(execution);
  const last = prompt.findLast((message) => message.role === "tool");
  for (const part of last?.content ?? []) {
    if (part.type === "tool-result") watch.unhandled.delete(part.toolCallId);
  }
  // Without events, it is unknown whether such a tool has `execute`.
  const isUnknown = (name: string) => !toolNames.has(name) && !watch.checkedTools.has(name);
  const unknown = tools.find(({ type, name }) => type === "function" && isUnknown(name));
  if (!unknown || execution.wasPassed || execution.cleanup) return;
  throw execution.refuse(misuse(unwrappedTool(unknown.name)));
}

/** Returns an error if the current step of the AI SDK has not called a wrapped model. */
export function checkModel(execution: Execution): Error | undefined {
  const { openSteps, earlierCalls } = watchOf(execution);
  if (execution.modelCalls > earlierCalls || openSteps === 0) return undefined;
  const reason = explainSkipped(execution, "a model");
  return execution.wasPassed ? undefined : misuse(reason);
}

/**
 * Returns the advice for a reply without a step. In a replay, it also becomes the reason of the
 * mismatch: middleware around a durable model, such as a cache, has skipped a recorded call.
 */
function explainSkipped(execution: Execution, model: string): string {
  const reason = unwrappedModel(model);
  const [call] = execution.expected;
  const isChecked = execution.runtime >= SINCE.durableReplies && !execution.cleanup;
  if (call && isChecked) execution.reportMismatch(call, misuse(reason));
  return reason;
}

function watchOf(execution: Execution): Watch {
  return watches.getOrInsertComputed(execution, () => new Watch(execution));
}

/** `check` returns the reason to stop. A task that has already passed this point continues. */
function listener<Event>(check: (watch: Watch, event: Event) => string | undefined) {
  return (event: Event) => {
    const execution = activeTask()?.execution;
    const reason = execution && check(watchOf(execution), event);
    if (!reason || execution.wasPassed || execution.cleanup) return undefined;
    return stop(execution, misuse(reason));
  };
}

function checkSettings(watch: Watch, event: StartEvent): string | undefined {
  const { operationId = "ai.generateText", tools = {}, timeout } = event;
  for (const [name, tool] of Object.entries(tools)) {
    watch.checkedTools.add(name);
    for (const field of tool?.[SENSITIVE] ?? []) watch.sensitive.add(field);
  }
  if (!TEXT_OPERATION.test(operationId)) {
    return (
      `${operationId}() was called in a task's own code, which every replay repeats; ` +
      "call it in a tool or in runStep()"
    );
  }
  if (timeout?.firstChunkMs !== undefined) {
    return (
      "timeout.firstChunkMs is not supported, because a task receives each reply whole; " +
      "use durable(…, { model: { timeout } })"
    );
  }
  const name = Object.keys(tools).find((it) => !isCovered(tools[it] ?? {}));
  return name === undefined ? undefined : unwrappedTool(name);
}

function startStep(watch: Watch): undefined {
  if (watch.openSteps++ === 0) watch.earlierCalls = watch.execution.modelCalls;
}

function checkStep(watch: Watch, { model, content = [] }: StepEvent): string | undefined {
  watch.openSteps = Math.max(0, watch.openSteps - 1);
  if (watch.execution.modelCalls === watch.earlierCalls) {
    return explainSkipped(watch.execution, `${model?.provider}/${model?.modelId}`);
  }
  watch.earlierCalls++;
  for (const { type, isAutomatic, toolCall } of content) {
    const tool = toolCall && watch.unhandled.get(toolCall.toolCallId)?.tool;
    if (!tool || type !== "tool-approval-request") continue;
    if (!isAutomatic) return unconverted(tool);
    watch.unhandled.delete(toolCall.toolCallId);
  }
  return undefined;
}

function isCovered({ execute, needsApproval, [HANDLING]: handling }: Tool): boolean {
  if (handling || typeof execute !== "function") return true;
  return !needsApproval && delegateOf(execute) !== undefined;
}

function unwrappedTool(name: string): string {
  return (
    `the tool ${name} is not durable, so every replay would run it again, without approval; ` +
    "pass it to durable({ model, tools }) or durableTools(). If it calls steps itself, also give " +
    "it the option `durable: false`"
  );
}

function unwrappedModel(name: string): string {
  return (
    `${name} replied without being durable, so no budget applies and every replay would ask it ` +
    "again; pass the model, with its middleware, to durable({ model, tools }) or durableModel()"
  );
}

function unconverted(tool: string): string {
  return (
    `\`toolApproval\` holds a call of ${tool}, but no approver would be asked; move the setting ` +
    "into durable({ model, tools, toolApproval })"
  );
}
