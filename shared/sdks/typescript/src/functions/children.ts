// Calls that start other tasks.

import { ChildFailed, Permanent } from "../errors.js";
import { callOptions } from "../floor.js";
import { ROOT_FLOW } from "../flow.js";
import { refuseChangeInTask } from "../tenancy.js";
import { unpack } from "../values/unpack.js";
import { type CallSpec, outputOf } from "./call.js";
import { requireTask, type TaskScope } from "./context.js";
import {
  type Cancellable,
  type ChildOptions,
  type TaskDefinition,
  type TaskOptions,
  taskFields,
  taskInput,
} from "./definitions.js";
import { typedReader } from "./outputs.js";
import { CONTINUED_AS, type JournalEntry } from "./protocol.js";

/** Finds the child's ID in the server's failure message. */
const FAILED_CHILD = /^task (\S+), 1 of 1, /;

/** The options that do not apply to each kind of task that a function can start. */
const IGNORED = {
  "child task": ["fairness", "debounce", "start"],
  "detached task": ["fairness"],
  continuation: ROOT_FLOW,
};

interface ChildResult {
  task: string;
  output?: unknown;
}

/** Runs a child task and returns its result. */
export function callChild(
  { execution, prefix }: TaskScope,
  task: TaskDefinition,
  input: unknown,
  { signal, ...options }: ChildOptions & Cancellable,
): Promise<unknown> {
  const call = spec(execution, task, input, options, "child task");
  const read = typedReader(execution, result);
  return execution.call(prefix, Object.assign(call, { signal, read }));
}

/** Starts a detached task and returns its ID. */
export async function startDetached(
  { execution, prefix }: TaskScope,
  task: TaskDefinition,
  input: unknown,
  options: TaskOptions,
): Promise<string> {
  return (await execution.call(
    prefix,
    spec(execution, task, input, options, "detached task"),
  )) as string;
}

/**
 * Continues the job in a new task with an empty journal. It keeps the lease and its spending, the
 * people, the deadline and the unread signals. `options` replaces them, but can only narrow the lease.
 *
 * It is not available in a child task, or in a plan that has other steps.
 *
 * @example return continueAsNew({ cursor });
 */
export async function continueAsNew(
  input?: object,
  options: Omit<ChildOptions, "singleton"> = {},
): Promise<never> {
  const { execution, prefix } = requireTask("continueAsNew");
  if (execution.conversation) {
    throw new Permanent(
      "continueAsNew() is not available in a conversation; each turn is a new task",
    );
  }
  // The server supplies the options that are omitted, so those of the definition must not be sent.
  const successor = { name: execution.definition.name, options: {} };
  const call = spec(execution, successor, input, options, "continuation");
  const id = await execution.callSuccessor(prefix, { ...call, kind: "continue", needsRoot: true });
  execution.end({ output: { [CONTINUED_AS]: id } });
  return new Promise(() => {});
}

function spec(
  { runtime }: TaskScope["execution"],
  { name, options: defaults }: Pick<TaskDefinition, "name" | "options">,
  input: unknown,
  options: TaskOptions,
  relation: keyof typeof IGNORED,
): CallSpec {
  refuseChangeInTask(); // A middleware may have called `actingFor`.
  const args = taskInput(name, input, runtime);
  const fields = taskFields(callOptions(name, defaults, options));
  const join = relation === "child task" ? "all" : "none";
  for (const option of IGNORED[relation]) {
    if (fields[option] && option in options) {
      throw new Permanent(
        `\`${option}\` does not apply to a ${relation}; remove it, or start the task from a step`,
      );
    }
    fields[option] = undefined;
  }
  // An attached child is retained as long as its parent.
  if (join !== "none") fields.retention = undefined;
  const plan = { function: name, wait_for_handlers: true, ...fields };
  const step = { uses: "task", join, with: { plan }, args: { input: args } };
  return {
    name,
    target: `task:${name}`,
    args,
    step,
    sensitive: fields.sensitive,
    read: (entry) => childOf(entry).task,
  };
}

function childOf(entry: JournalEntry): ChildResult {
  if (entry.status === "failed")
    throw new ChildFailed(entry, entry.message?.match(FAILED_CHILD)?.[1]);
  const child = (outputOf(entry) as { results?: ChildResult[] } | null)?.results?.[0];
  if (child) return child;
  throw new Permanent(`${entry.step}: expected an output with the child task in \`results\``);
}

function result(entry: JournalEntry): unknown {
  return unpack(childOf(entry).output ?? null, `${entry.step}.output`);
}
