// Arranges steps and child tasks as the rows of a trace.

import type { Schemas } from "../api";
import { type Expansion, isExpanded, pagesShown, type Tree } from "./children";
import { type Span, type Step, type StepHistory, spansOf, stateOf } from "./history";
import type { Trace } from "./reader";

interface Common {
  key: string;
  depth: number;
  spans: Span[];
  /** Absent if the row has nothing below it. */
  isOpen?: boolean | undefined;
}

export interface StepRow extends Common {
  kind: "step";
  task: string;
  step: Step;
  history: StepHistory | undefined;
  /** Whether it is a durable function, whose attempts only drive its calls. */
  isFunction: boolean;
}

export type Row =
  | StepRow
  | (Common & { kind: "task"; task: Schemas["TaskView"] })
  | (Common & { kind: "more"; branch: string });

export interface Group {
  step: Step;
  /** Everything that the step added or called, directly or not, oldest first. */
  added: Step[];
}

/** Groups added steps under their planned step. A long chain of adders stays one level deep. */
export function groupsOf({ steps, histories }: Pick<Trace, "steps" | "histories">): Group[] {
  const groups: Group[] = [];
  const groupOf = new Map<string, Group>();
  const adderOf = (step: Step) => step.called_by ?? histories.get(step.id)?.added?.by;
  // A step that is added again after a rewind keeps its old position in the API's list.
  const order = (step: Step) => histories.get(step.id)?.added?.sequence ?? Number.MAX_SAFE_INTEGER;
  const planned = steps.filter((step) => !adderOf(step));
  const added = steps.filter(adderOf).sort((one, other) => order(one) - order(other));
  for (const step of [...planned, ...added]) {
    const parent = groupOf.get(adderOf(step) ?? "");
    const group = parent ?? { step, added: [] };
    if (parent) parent.added.push(step);
    else groups.push(group);
    groupOf.set(step.id, group);
  }
  return groups;
}

export function orderedSteps(trace: Pick<Trace, "steps" | "histories">): Step[] {
  return groupsOf(trace).flatMap(({ step, added }) => [step, ...added]);
}

export function rowsOf(root: Trace, tree: Tree, expansion: Expansion): Row[] {
  const rows: Row[] = [];

  function addTrace(trace: Trace, depth: number): void {
    const pagesOf = pagesShown(trace, expansion);
    const addStep = (step: Step, level: number, added: Step[] = []) => {
      const key = `${trace.task.id}/${step.id}`;
      const history = trace.histories.get(step.id);
      const isOpen = step.children ? pagesOf(step.id) > 0 : expansion.get(key) !== 0;
      rows.push({
        ...{ kind: "step", key, depth: level, task: trace.task.id, step, history },
        spans: spansOf(step, history),
        isOpen: step.children || added.length > 0 ? isOpen : undefined,
        isFunction: added.some(({ called_by }) => called_by === step.id),
      });
      if (!isOpen) return;
      if (step.children) addBranch(key, level + 1);
      for (const one of added) addStep(one, level + 1);
    };
    const groups = groupsOf(trace);
    for (const { step, added } of groups) {
      // The row of a child task already stands for its function, unless that has failed itself.
      const isRedundant = trace !== root && groups.length === 1 && added[0]?.called_by;
      if (isRedundant && !step.failure) for (const call of added) addStep(call, depth);
      else addStep(step, depth, added);
    }
  }

  function addBranch(key: string, depth: number): void {
    const branch = tree.branches.get(key);
    if (!branch) return;
    for (const task of branch.children) {
      const isOpen = isExpanded(task.id, branch, expansion);
      const to = task.ended_at ? Date.parse(task.ended_at) : undefined;
      const spans: Span[] = [{ kind: "children", from: Date.parse(task.created_at), to }];
      rows.push({ kind: "task", key: task.id, depth, task, spans, isOpen });
      const trace = tree.traces.get(task.id);
      if (isOpen && trace) addTrace(trace, depth + 1);
    }
    if (branch.more) rows.push({ kind: "more", key: `${key}/more`, depth, branch: key, spans: [] });
  }

  addTrace(root, 0);
  return rows;
}

/** Returns the steps whose ID, handler, state or error contains the text. */
export function matching(rows: Row[], text: string): Row[] {
  const wanted = text.trim().toLowerCase();
  if (wanted === "") return rows;
  return rows.filter((row) => {
    if (row.kind !== "step") return false;
    const { id, uses, failure } = row.step;
    const fields = [id, uses, stateOf(row.step), failure ? `failed ${failure.message}` : ""];
    return fields.some((field) => field.toLowerCase().includes(wanted));
  });
}
