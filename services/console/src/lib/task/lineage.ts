// A task's place in a chain of continuations.

import type { Schemas } from "../api";

type Task = Schemas["TaskView"];

/** Whether a task has handed its job on to a later generation, rather than finished it. */
export function hasContinued({ state, lineage }: Task): boolean {
  return state === "completed" && Boolean(lineage?.next);
}

export function jobState(task: Task): string {
  return hasContinued(task) ? "continued" : task.state;
}

export function generationOf({ generation }: Schemas["LineageView"]): string {
  return generation.toLocaleString("en");
}
