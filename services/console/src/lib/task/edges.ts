// Derives the order between steps, including the added steps and calls that have no `needs`.

import type { Step } from "./history";
import type { Trace } from "./reader";
import { groupsOf } from "./rows";

export type Edge = [from: string, to: string];

/** Returns the steps that were not withdrawn, and the edges between them. */
export function graphOf(trace: Pick<Trace, "steps" | "histories">): {
  steps: Step[];
  edges: Edge[];
} {
  const { histories } = trace;
  const isKept = (step: Step) => step.skip_reason !== "withdrawn";
  const groups = groupsOf(trace).filter(({ step }) => isKept(step));
  const before = new Map<string, string[]>();
  /** The last steps of what each planned step added. Its dependents wait for those. */
  const ends = new Map<string, string[]>();
  const lastOf = (steps: Step[]) => {
    const followed = new Set(steps.flatMap(({ id }) => before.get(id) ?? []));
    return steps.map(({ id }) => id).filter((id) => !followed.has(id));
  };
  for (const group of groups) {
    const added = group.added.filter(isKept);
    for (const step of added) {
      const { by = group.step.id, sequence = 0 } = histories.get(step.id)?.added ?? {};
      // A call follows the calls whose results its function had received.
      const isReceived = ({ id }: Step) => (histories.get(id)?.settledAt ?? Infinity) < sequence;
      const needs = step.called_by ? lastOf(added.filter(isReceived)) : (step.needs ?? []);
      const followsSibling = added.some(({ id }) => needs.includes(id));
      before.set(step.id, followsSibling ? needs : [...new Set([...needs, by])]);
    }
    ends.set(group.step.id, added.length > 0 ? lastOf(added) : [group.step.id]);
  }
  for (const { step } of groups) {
    before.set(
      step.id,
      (step.needs ?? []).flatMap((id) => ends.get(id) ?? [id]),
    );
  }
  const steps = groups.flatMap(({ step, added }) => [step, ...added.filter(isKept)]);
  const last = lastOf(steps.filter((step) => !step.finally));
  for (const { id } of steps.filter((step) => step.finally && !before.get(step.id)?.length)) {
    before.set(id, last);
  }
  const shown = new Set(steps.map(({ id }) => id));
  const edges = steps.flatMap(({ id }) =>
    (before.get(id) ?? []).filter((from) => shown.has(from)).map((from): Edge => [from, id]),
  );
  return { steps, edges };
}
