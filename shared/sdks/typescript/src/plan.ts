// Plans, and the one-step plan that calls a handler.

import { randomUUID } from "node:crypto";
import { callOptions } from "./floor.js";
import { ROOT_FLOW, type RootFlow, STEP_FLOW, type StepFlow } from "./flow.js";
import type { InputOf } from "./handler.js";
import { checkOptions } from "./options.js";
import type { Schemas } from "./types.js";
import { encodePlain, packExact } from "./values/pack.js";
import type { Sensitive } from "./values/sensitive.js";
import type { Cost } from "./worker/costs.js";

/** A plan. See `docs/reference/plans.md` for all fields. */
export interface Plan extends RootFlow, Pick<StepFlow, "priority"> {
  kind: string;
  steps: Step[];
  /** The task's result. May contain templates. */
  output?: unknown;
  [field: string]: unknown;
}

/** Starts a durable function by name. It is accepted wherever a plan is. */
export interface FunctionPlan extends RootFlow, StepFlow {
  function: string;
  input?: object;
  [field: string]: unknown;
}

/** A step of a plan. */
export interface Step extends StepFlow {
  id: string;
  /** The handler's name. */
  uses: string;
  /** Literal input, which is never evaluated. Use it for data from users, tools and models. */
  args?: unknown;
  /** Input in which `${{ … }}` templates are evaluated. */
  with?: unknown;
  [field: string]: unknown;
}

/** A task's budget and permissions. */
export interface LeaseTerms {
  /** How long the lease lasts from now, such as `24h`. */
  for?: string;
  /** The allowed handlers, and queues as `queue:NAME`. */
  tools?: string[];
  effects?: Schemas["EffectClass"][];
  /** The effect classes that always require approval. */
  approve?: Schemas["EffectClass"][];
  /** The data sources that steps may read. A trailing `*` matches any suffix. */
  data?: string[];
  /** The tools that an approver may approve for the rest of the task, in the same form. */
  standing?: string[];
  /** Limits by meter: `usd`, `tokens`, `attempts`, … */
  limits?: Record<
    string,
    number | { ask?: number; limit?: number; then?: "pause" | "fail" | "stop" }
  >;
}

/** Who must approve a step, and what they see. See `docs/reference/plans.md` for all fields. */
export interface ApprovalTerms {
  /** A CEL condition, such as `args.cents > 500`. The step asks unless it is false. */
  if?: string;
  /** Principals such as `group:finance`. `end_user` is the user for whom the task was started. */
  by?: string | string[];
  /** The number of approvals required. The default is 1. */
  quorum?: number;
  /** With `false`, the task's owner cannot answer. */
  owner?: boolean;
  /** How long to wait for an answer. The default is no limit. */
  expires?: string;
  [field: string]: unknown;
}

/** The options that become fields of a step. Keep `STEP_OPTIONS` and `ANNOUNCED` in line with them. */
export interface StepFieldOptions extends StepFlow {
  /** The queue whose workers run it. */
  queue?: string;
  /** A number is the maximum number of attempts. */
  retry?:
    | number
    | {
        max_attempts?: number;
        backoff?: string;
        factor?: number;
        max_backoff?: string;
        max_elapsed?: string;
      };
  /** A duration limits each attempt. */
  timeout?: string | { attempt?: string; heartbeat?: string; queue?: string; total?: string };
  /** Requires approval before the handler runs. Without an `effect`, it is then `irreversible`. */
  approval?: boolean | ApprovalTerms;
  /** Declares a side effect: `idempotent`, `checkable` or `irreversible`, or that there is `none`. */
  effect?:
    | "none"
    | Schemas["EffectClass"]
    | { class: Schemas["EffectClass"]; [field: string]: unknown };
  /**
   * Sends the effect at most once for a key such as `"refund:${{ args.order }}"`, across all tasks
   * of the app and tenant. A repeat gets the receipt, and a different request is held. `for` frees
   * the key after that time. Without an `effect`, the step is then `irreversible`.
   */
  once?: string | { key: string; for?: string };
  /** The most that one attempt costs, such as `{ usd: 0.4 }`. It is charged if none is reported. */
  cost?: Cost | { estimate: Cost };
  /** Provides the task's directory as `attempt.workspace`. */
  workspace?: boolean;
  /** The values to mask. A call adds to the names of its definition. */
  sensitive?: Sensitive;
}

/** The options that become fields of a task. */
export interface PlanOptions extends RootFlow {
  /** A description of the task, for lists and the console. */
  goal?: string;
  /** Names and values by which you can filter tasks. */
  labels?: Record<string, string>;
  /** The budget and permissions. A call can narrow the terms and limits that it names. */
  lease?: LeaseTerms;
  /** A duration or a `Date` fails the task when it passes. */
  deadline?: string | Date | { in?: string; at?: string | Date; then?: "pause" | "fail" | "stop" };
  /** How long the task is kept after it ends. */
  retention?: string;
  /**
   * Who answers for the task, such as `user:ana`. The default is the caller who starts it.
   *
   * Naming another owner needs the permission to submit for them.
   */
  owner?: string;
  /** Who may also pause, cancel and repair it. */
  operators?: string | string[];
  /** Who may answer its approval requests. */
  approvers?: string | string[];
  /** Who may also read it. */
  viewers?: string | string[];
  /**
   * A CEL condition on the result, such as `steps.main.output.ok`. If it is false when the function
   * returns, the task is blocked.
   */
  completeWhen?: string;
  /**
   * The artifacts without which the task cannot complete, as `STEP/NAME`. One of a checkpoint is
   * named like `checkpoint.drafted-1/report.md`.
   */
  artifacts?: string | string[];
  /** Adds the result to the `task.completed` event, which every subscriber can read. */
  publishResult?: boolean;
}

/** Options for calling a handler. Values are written as in a plan; durations look like `30s`. */
export interface StartOptions extends StepFieldOptions, PlanOptions {
  /** The idempotency key. Repeating a call with the same key returns the same task. */
  key?: string;
  undo?: { uses: string; [field: string]: unknown };
  /** Accepts a handler that no worker has announced yet. The task waits for such a worker. */
  waitForHandlers?: boolean;
}

/** The arguments that follow the handler. The input is optional unless the handler requires one. */
export type CallArguments<T, Options> =
  undefined extends InputOf<T>
    ? [input?: InputOf<T>, options?: Options]
    : [input: InputOf<T>, options?: Options];

/** A worker announces these, so that they apply to every use of a step. */
export const ANNOUNCED = [
  "queue",
  "approval",
  "effect",
  "once",
  "undo",
  "workspace",
  "sensitive",
  ...STEP_FLOW,
];
export const STEP_OPTIONS = ["retry", "timeout", "cost", ...ANNOUNCED];
export const PLAN_OPTIONS = [
  "goal",
  "labels",
  "lease",
  "deadline",
  "retention",
  "owner",
  "operators",
  "approvers",
  "viewers",
  "completeWhen",
  "artifacts",
  "publishResult",
  ...ROOT_FLOW,
];
const OPTIONS = ["key", "waitForHandlers", ...STEP_OPTIONS, ...PLAN_OPTIONS];

/** The property of an `app.step` that holds its plan fields for use outside a function. */
export const STEP_FIELDS = Symbol.for("standfast.stepFields");

/** Returns the plan that calls one handler with literal input. */
export function callPlan(
  handler: string | { name: string; options?: object; [STEP_FIELDS]?: object },
  input: unknown,
  options: StartOptions = {},
): Plan {
  const name = typeof handler === "string" ? handler : handler?.name;
  if (!name) throw new TypeError("handler: expected a name or the result of defineHandler()");
  checkOptions(options, OPTIONS);
  const defaults = typeof handler === "string" ? {} : handler[STEP_FIELDS];
  const step: Step = { id: "main", uses: name, ...defaults };
  const plan: Plan = { kind: name, steps: [step] };
  const isAppStep = typeof handler !== "string" && STEP_FIELDS in handler;
  if (input !== undefined)
    step.args = isAppStep ? packExact(input, `${name}.input`) : encodePlain(input, "input");
  if (options.waitForHandlers) plan.wait_for_handlers = true;
  const all = callOptions(name, (isAppStep && handler.options) || {}, options);
  for (const [option, value] of Object.entries(all)) {
    if (Reflect.get(options, option) == null || value == null) continue;
    if (STEP_OPTIONS.includes(option)) step[option] = expand(option, value);
    if (PLAN_OPTIONS.includes(option)) plan[fieldOf(option)] = expand(option, value);
  }
  // Steps that the handler adds inherit it from the task.
  if (step.priority !== undefined) plan.priority = step.priority;
  return plan;
}

/** Converts the short forms of a step's options to their plan fields. */
export function expandStep(step: Step): Step {
  let expanded = step;
  for (const option of STEP_OPTIONS) {
    const value = expand(option, step?.[option]);
    if (value !== step?.[option]) expanded = { ...expanded, [option]: value };
  }
  return expanded;
}

/** Returns the name of an option's plan field. */
export function fieldOf(option: string): string {
  if (option === "publishResult") return "publish_result";
  return option === "completeWhen" ? "complete_when" : option;
}

const CONDITION = '`approval: { if: "args.cents > 500" }`';
// biome-ignore lint/suspicious/noTemplateCurlyInString: a template for the server
const TEMPLATE = '"${{ input.customer }}"';

/** Options are sent as JSON, which would silently drop a function. */
function rejectFunctions(path: string, value: unknown): void {
  if (typeof value === "function") {
    const example = path.startsWith("approval") ? CONDITION : TEMPLATE;
    throw new TypeError(
      `${path}: the server evaluates this option, so it cannot be a function. ` +
        `Write an expression such as ${example}`,
    );
  }
  if (typeof value !== "object" || value === null) return;
  for (const [name, part] of Object.entries(value)) rejectFunctions(`${path}.${name}`, part);
}

/** Converts the short form of one option. */
export function expand(option: string, value: unknown): unknown {
  if (option === "cost") return expandCost(value as StepFieldOptions["cost"]);
  rejectFunctions(option, value);
  if (value === undefined || (typeof value === "object" && !(value instanceof Date))) return value;
  switch (option) {
    case "approval":
      if (typeof value === "boolean") return value && {};
      throw new TypeError(`approval: expected true or an object, such as ${CONDITION}`);
    case "operators":
    case "approvers":
    case "viewers":
    case "artifacts":
      return [value];
    case "retry":
      return { max_attempts: value };
    case "timeout":
      return { attempt: value };
    case "effect":
      return { class: value };
    case "deadline":
      // biome-ignore lint/suspicious/noThenProperty: the API's field name, and not a function
      return { [value instanceof Date ? "at" : "in"]: value, then: "fail" };
    default:
      return value;
  }
}

/** Converts either form of `cost` to its plan field. */
export function expandCost(cost: StepFieldOptions["cost"]): { estimate: Cost } | undefined {
  if (cost === undefined || cost === null) return cost;
  if (typeof cost !== "object") throw new TypeError("cost: expected amounts, such as { usd: 0.4 }");
  return "estimate" in cost ? (cost as { estimate: Cost }) : { estimate: cost };
}

/** Returns a key that makes retries of a submission safe, unless the plan has its own. */
export function submissionKey(
  plan: Plan | FunctionPlan,
  key: string | undefined,
): string | undefined {
  return plan.idempotency_key ? undefined : String(key ?? "").trim() || `ts-${randomUUID()}`;
}
