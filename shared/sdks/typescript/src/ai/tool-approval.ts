// Converts the `toolApproval` setting of AI SDK 7.

import { shared } from "../copies.js";
import { activeTask } from "../functions/context.js";
import type { Execution } from "../functions/execution.js";
import { isStep, noteHandled, refuseInStep } from "./guard.js";

type Status = string | { type: string; reason?: string } | undefined;
type Rule = Status | ((input: unknown, call: { toolCallId: string }) => Status | Promise<Status>);
type Policy = (options: { toolCall: Call }) => Status | Promise<Status>;
type Tools = Record<string, object | undefined>;

interface Call {
  toolName: string;
  toolCallId: string;
}

export interface Decision {
  needsApproval: boolean;
  reason: string | undefined;
  /** Whether a function decided, which may decide otherwise on replay. */
  isComputed: boolean;
}

/** By tool and call ID. Providers that number their calls repeat IDs, so each has a queue. */
const decisions = shared("tool approvals", () => new WeakMap<Execution, Map<string, Decision[]>>());

/** Returns a setting that leaves `user-approval` to the tool's step, and keeps other answers. */
export function convertToolApproval(setting: unknown, tools: Tools): unknown {
  if (typeof setting === "function") {
    const policy: Policy = async (options) =>
      decide(await (setting as Policy)(options), options.toolCall, tools, true);
    return policy;
  }
  if (typeof setting !== "object" || setting === null) {
    throw new TypeError("toolApproval: expected a function, or an object of statuses by tool name");
  }
  const rules = Object.entries(setting as Record<string, Rule>).map(([toolName, rule]) => {
    const converted: Rule = async (input, options) => {
      const isComputed = typeof rule === "function";
      const status = isComputed ? await rule(input, options) : rule;
      return decide(status, { toolName, toolCallId: options.toolCallId }, tools, isComputed);
    };
    return [toolName, rule ? converted : rule];
  });
  return Object.fromEntries(rules);
}

/** Returns what `toolApproval` has decided for a call, which replaces `needsApproval`. */
export function takeDecision(execution: Execution, call: Call): Decision | undefined {
  const queues = decisions.get(execution);
  const queue = queues?.get(keyOf(call));
  if (queue?.length === 1) queues?.delete(keyOf(call));
  // Calls with the same ID cannot be told apart, so none may pass on another's decision.
  const strictest = queue?.find((it) => it.needsApproval);
  return (strictest ? queue?.fill(strictest) : queue)?.pop();
}

function decide(status: Status, call: Call, tools: Tools, isComputed: boolean): Status {
  const execution = activeTask()?.execution;
  if (!isStep(tools[call.toolName])) return status;
  const { type, reason } = status && typeof status === "object" ? status : { type: status };
  if (type === "user-approval") refuseInStep(call.toolName, "toolApproval");
  if (!execution) return status;
  noteHandled(execution, call.toolCallId);
  if (type === "denied") return status;
  const needsApproval = type === "user-approval";
  const queues = decisions.getOrInsert(execution, new Map<string, Decision[]>());
  queues.getOrInsert(keyOf(call), []).push({ needsApproval, reason, isComputed });
  return needsApproval ? "not-applicable" : status;
}

function keyOf({ toolName, toolCallId }: Call): string {
  return `${toolName} ${toolCallId}`;
}
