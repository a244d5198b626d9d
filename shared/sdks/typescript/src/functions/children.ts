// Calls that start other tasks.

import { ChildFailed, Permanent } from "../errors.js";
import { ROOT_FLOW } from "../flow.js";
import { mergeOptions } from "../plan.js";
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
import { CONTINUED_AS, type JournalEntry } from "./protocol.js";

/** Finds the child's ID in the server's failure message. */
const FAILED_CHILD = /^task (\S+), 1 of 1, /;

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
  return execution.call(prefix, {
    ...spec(execution, task, input, options, "all"),
    signal,
    read: result,
  });
}

/** Starts a detached task and returns its ID. */
export async function startDetached(
  { execution, prefix }: TaskScope,
  task: TaskDefinition,
  input: unknown,
  options: TaskOptions,
): Promise<string> {
  return (await execution.call(prefix, spec(execution, task, input, options, "none"))) as string;
}

/**
 * Ends this task and continues in a new one with an empty journal. Handles follow it. The new task
 * inherits this task's queue, labels and lease, unless you replace them.
 *
 * @example return continueAsNew({ cursor });
 */
export async function continueAsNew(input?: object, options: ChildOptions = {}): Promise<never> {
  const { execution, prefix } = requireTask("continueAsNew");
  // The server supplies the inherited options when they are omitted.
  const { queue, labels, lease, ...defaults } = execution.definition.options;
  const call = spec(
    execution,
    { name: execution.definition.name, options: defaults },
    input,
    options,
    "none",
  );
  const id = await execution.call(prefix, { ...call, needsRoot: true });
  execution.end({ output: { [CONTINUED_AS]: id } });
  return new Promise(() => {});
}

function spec(
  { runtime }: TaskScope["execution"],
  { name, options: defaults }: Pick<TaskDefinition, "name" | "options">,
  input: unknown,
  options: TaskOptions,
  join: "all" | "none",
): CallSpec {
  const args = taskInput(name, input, runtime);
  const fields = taskFields(mergeOptions(defaults, options));
  for (const option of ROOT_FLOW) {
    if (fields[option] && option in options) {
      throw new Permanent(
        `\`${option}\` does not apply to a task that another task starts; ` +
          "remove it, or start the task from a step",
      );
    }
    fields[option] = undefined;
  }
  // An attached child is retained as long as its parent.
  if (join !== "none") fields.retention = undefined;
  const plan = { function: name, wait_for_handlers: true, ...fields };
  const step = { uses: "task", join, with: { plan }, args: { input: args } };
  return { name, target: `task:${name}`, args, step, read: (entry) => childOf(entry).task };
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
