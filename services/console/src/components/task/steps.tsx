// The trace or graph, beside the panel of the selected step.

import { useLayoutEffect, useState } from "preact/hooks";
import { useLocation } from "preact-iso";
import { type Expansion, useTree } from "../../lib/task/children";
import type { LiveTrace } from "../../lib/task/follow";
import { taskLink } from "../../lib/task/links";
import { Failure } from "../parts";
import { Graph } from "./graph";
import { StepPanel } from "./step-panel";
import { Waterfall } from "./waterfall";

interface StepsProps {
  tab: string | undefined;
  trace: LiveTrace;
  now: number;
  onChange: () => void;
}

export function Steps({ tab, trace, now, onChange }: StepsProps) {
  const { id } = trace.task;
  const { query, route } = useLocation();
  const [expansion, setExpansion] = useState<Expansion>(new Map());
  const { tree, error, reload } = useTree(trace, expansion, query.in);
  const { step } = query;
  const owner = query.in ? tree.traces.get(query.in) : trace;
  const linkTo = (task: string, step?: string) =>
    taskLink(id, { tab, step, in: task === id ? undefined : task });
  const closeLink = linkTo(id);
  useLayoutEffect(() => {
    const closeOnEscape = ({ key, target }: KeyboardEvent) => {
      const isTaken = (target as Element).closest("dialog, input, textarea, .menu");
      if (key === "Escape" && step && !isTaken) route(closeLink, true);
    };
    document.addEventListener("keydown", closeOnEscape);
    return () => document.removeEventListener("keydown", closeOnEscape);
  }, [step, closeLink, route]);
  const changed = () => {
    onChange();
    reload();
  };
  return (
    <>
      <Failure error={error} />
      <div class={`workspace ${step ? "has-panel" : ""}`}>
        {tab === "graph" ? (
          <Graph trace={trace} selected={step} linkTo={(step) => linkTo(id, step)} />
        ) : (
          <Waterfall
            {...{ trace, tree, expansion, now, linkTo }}
            selected={step && `${query.in ?? id}/${step}`}
            onExpand={(key, pages) => setExpansion(new Map(expansion).set(key, pages))}
          />
        )}
        {step && owner && (
          <StepPanel
            key={`${owner.task.id}/${step}`}
            {...{ trace: owner, id: step, isNested: owner !== trace, now, closeLink }}
            linkTo={(step) => linkTo(owner.task.id, step)}
            onChange={changed}
          />
        )}
      </div>
    </>
  );
}
