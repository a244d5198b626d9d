// Finds out whether a task has created a tool, which may then read that task's variables.
//
// Each run of a task's code creates its objects again. So an object that two runs have wrapped, or
// that was wrapped outside any task, is not a task's own. In doubt, the code is replayed once.

import { shared } from "../copies.js";
import { activeTask, misuse } from "../functions/context.js";
import type { TaskDefinition } from "../functions/definitions.js";
import type { Execution } from "../functions/execution.js";
import type { ExecutableTool } from "./provider-types.js";

/** By tool and by `execute` function, the only run that has wrapped it, or else `null`. */
const wrappers = shared("tool wrappers", () => new WeakMap<object, WeakRef<Execution> | null>());
/** The names of the tools that each task is known to create. */
const created = new WeakMap<TaskDefinition, Set<string>>();

export function noteWrapped(tool: ExecutableTool): void {
  const execution = activeTask()?.execution;
  for (const part of [tool, tool.execute]) {
    const isOwn = execution && (!wrappers.has(part) || wrappers.get(part)?.deref() === execution);
    wrappers.set(part, isOwn ? new WeakRef(execution) : null);
  }
}

export function outlivesTask(tool: ExecutableTool): boolean {
  return wrappers.get(tool) === null && wrappers.get(tool.execute) === null;
}

/**
 * Returns whether the code is being replayed to check a tool. A call without an approval needs that
 * too, because a caller's lease may add one.
 */
export function checksOrigin(
  execution: Execution,
  name: string,
  tool: ExecutableTool,
  hasApproval: boolean,
): boolean {
  if (execution.cleanup || outlivesTask(tool)) return false;
  const names = created.get(execution.definition) ?? new Set();
  if (!hasApproval && names.has(name)) return false;
  if (execution.replayOnce(`tool ${name}`)) return true;
  created.set(execution.definition, names.add(name));
  if (hasApproval) throw createdByTask(name);
  return false;
}

export function createdByTask(name: string): Error {
  return misuse(
    `the tool ${name} needs approval, but its task has created it, so an approver could not see ` +
      "all that it reads. Define the tool outside the task, and pass the task's data as the AI " +
      "SDK's context: generateText({ …, experimental_context: { cents } }), or `toolsContext`",
  );
}
