// A task's steps in plan order, each with a timeline.

import type { Schemas } from "../lib/api";
import { type Span, withPresent } from "../lib/history";
import { plural, span } from "../lib/text";
import { State } from "./parts";

type Step = Schemas["StepView"];

/** More could not be told apart. */
const BARS_MAX = 100;

interface StepListProps {
  task: Schemas["TaskView"];
  steps: Step[];
  spans: Map<string, Span[]>;
  selected: string | undefined;
  linkTo: (step: string) => string;
}

export function StepList({ task, steps, spans, selected, linkTo }: StepListProps) {
  const start = Date.parse(task.created_at);
  const end = task.ended_at ? Date.parse(task.ended_at) : Date.now();
  return (
    <ol class="steps">
      {steps.map((step) => (
        <li key={step.id}>
          <a href={linkTo(step.id)} aria-current={step.id === selected}>
            <State name={step.state} />
            <span class="name">
              {step.id} <small>{step.uses}</small>
            </span>
            <span class="quiet">{about(step)}</span>
            <Timeline spans={withPresent(step, spans.get(step.id))} {...{ start, end }} />
          </a>
        </li>
      ))}
    </ol>
  );
}

function about(step: Step): string {
  if (step.failure && step.state !== "succeeded") return step.failure.message;
  if (step.hold) return step.hold.message;
  if (step.waiting_for) return `waiting: ${step.waiting_for.replaceAll("_", " ")}`;
  if (step.retry_at) return `next retry at ${step.retry_at}`;
  if (step.children)
    return `${plural(step.children.total, "child task")}, ${step.children.open ?? 0} unfinished`;
  if (step.attempt > 1) return `${step.attempt} attempts`;
  return step.summary ?? "";
}

/** When the step ran, failed and waited; the step itself says the same in words. */
function Timeline({ spans, start, end }: { spans: Span[]; start: number; end: number }) {
  const whole = Math.max(end - start, 1);
  return (
    <span class="timeline">
      {spans.slice(-BARS_MAX).map(({ kind, from, to, attempt, about }) => {
        const [first, last] = [Date.parse(from), to ? Date.parse(to) : end];
        const left = Math.min(((first - start) / whole) * 100, 99.5);
        const width = Math.max(((Math.min(last, end) - first) / whole) * 100, 0.5);
        const name = attempt ? `attempt ${attempt} ${kind}` : kind;
        return (
          <span
            key={`${kind} ${from}`}
            class={`bar ${kind}`}
            style={{ left: `${left}%`, width: `${width}%` }}
            title={`${name} for ${span(last - first)}${about ? ` (${about})` : ""}`}
          />
        );
      })}
    </span>
  );
}
