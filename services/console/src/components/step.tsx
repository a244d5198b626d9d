// One step in full: its state, attempts with their logs, output, artifacts and child tasks.

import { useEffect, useRef, useState } from "preact/hooks";
import { CorrectButton } from "../dialogs/correct";
import { RewindButton, stepsBack } from "../dialogs/rewind";
import { amendInput, settle, stopAttempt, take } from "../lib/actions";
import { client, type Schemas, unwrap } from "../lib/api";
import { type Span, type StepCosts, sumOf, withPresent } from "../lib/history";
import { follow, useLive } from "../lib/live";
import { bytes, costs as costsIn, json, span } from "../lib/text";
import { Artifact } from "./artifact";
import { ActionButton, Ago, Failure, State } from "./parts";
import { Exception } from "./result";

/** Longer logs are truncated from the start. */
const LOG_MAX = 200_000;
const ATTEMPTS_MAX = 50;
const CHILDREN_AT_ONCE = 100;
/** Hold reasons for which an operator can supply the step's output. */
const NOBODY_RUNS = new Set(["taken", "failures", "worker_died"]);
const ENDED = new Set(["succeeded", "failed", "skipped", "cancelled"]);

interface StepProps {
  task: string;
  id: string;
  /** The step's finished attempts and waits. */
  past: Span[] | undefined;
  costs: StepCosts | undefined;
  /** The task snapshot. The step is reloaded whenever it changes. */
  view: { task: Schemas["TaskView"] };
  onChange: () => void;
}

export function Step({ task, id, past, costs, view, onChange }: StepProps) {
  const path = { id: task, step: id };
  const read = () => unwrap(client.GET("/v1/tasks/{id}/steps/{step}", { params: { path } }));
  const { value: step, error, reload } = useLive(`${task}/${id}`, read, 30_000);
  const [picked, setPicked] = useState<number>();
  useEffect(() => {
    if (step || error) reload();
  }, [view]);
  if (!step) return error ? <Failure error={error} /> : <p>Loading…</p>;
  const attempt = picked ?? step.attempt;
  const changed = () => {
    reload();
    onChange();
  };
  const canGoBack = stepsBack(view.task, [step]).includes(id);
  return (
    <section class="step" aria-label={`Step ${id}`}>
      <h2>
        <code>{id}</code> <State name={step.state} />
      </h2>
      <p class="quiet">{facts(step, costs).join(" · ")}</p>
      <Failure error={error} />
      {step.failure && step.state !== "succeeded" && (
        <Exception message={step.failure.message} details={step.failure.error} />
      )}
      <div class="buttons">
        {step.state === "running" && (
          <ActionButton action={stopAttempt(task, id, step.attempt)} onDone={changed} />
        )}
        {step.state === "pending" && (
          <ActionButton action={amendInput(task, id)} onDone={changed} />
        )}
        {NOBODY_RUNS.has(step.hold?.reason ?? "") ? (
          <ActionButton action={settle(task, id)} onDone={changed} />
        ) : (
          !ENDED.has(step.state) && <ActionButton action={take(task, id)} onDone={changed} />
        )}
        {canGoBack && (
          <RewindButton id={task} title="Rewind to this step" steps={[id]} onDone={changed} />
        )}
      </div>
      <Attempts
        last={step.attempt}
        spans={withPresent(step, past)}
        costs={costs}
        chosen={attempt}
        onChoose={(number) => setPicked(number === step.attempt ? undefined : number)}
      />
      {attempt > 0 && <Log key={attempt} {...{ task, id, attempt }} />}
      {step.input !== undefined && (
        <details>
          <summary>Input</summary>
          <pre>{json(step.input)}</pre>
        </details>
      )}
      {step.output !== undefined && (
        <details open>
          <summary>Output</summary>
          <pre>{json(step.output)}</pre>
          {canGoBack && step.state === "succeeded" && (
            <CorrectButton {...{ id: task, step: id, output: step.output }} onDone={changed} />
          )}
        </details>
      )}
      {step.artifacts?.map((artifact) => (
        <Artifact key={artifact.name} artifact={artifact} />
      ))}
      {step.children && <Children {...{ task, id, total: step.children.total }} />}
    </section>
  );
}

function facts(step: Schemas["StepView"], costs: StepCosts | undefined): string[] {
  const attempts = step.attempts_max ? `${step.attempt} of ${step.attempts_max}` : step.attempt;
  return [
    step.uses,
    `queue ${step.queue}`,
    `attempt ${attempts}`,
    ...(step.worker ? [`worker ${step.worker}`] : []),
    ...costsIn({ ...sumOf(costs?.values() ?? []), usd: step.cost_usd_micros ?? 0 }),
    ...(step.needs?.length ? [`needs ${step.needs.join(", ")}`] : []),
  ];
}

interface AttemptsProps {
  /** The number of the latest. */
  last: number;
  spans: Span[];
  costs: StepCosts | undefined;
  chosen: number;
  onChoose: (attempt: number) => void;
}

/** The latest attempts, each with how it ended; one of them shows its log. */
function Attempts({ last, spans, costs, chosen, onChoose }: AttemptsProps) {
  const numbers = Array.from({ length: Math.min(last, ATTEMPTS_MAX) }, (_, at) => last - at);
  const byNumber = new Map(spans.map((one) => [one.attempt, one]));
  return (
    <ol class="attempts">
      {numbers.map((number) => (
        <li key={number}>
          <button type="button" aria-pressed={number === chosen} onClick={() => onChoose(number)}>
            Attempt {number}
          </button>{" "}
          <End attempt={byNumber.get(number)} />{" "}
          <span class="quiet">{costsIn(costs?.get(number) ?? {}).join(" · ")}</span>
        </li>
      ))}
      {last > ATTEMPTS_MAX && (
        <li class="quiet">
          Earlier logs: <code>standfast logs TASK STEP --attempt N</code>
        </li>
      )}
    </ol>
  );
}

function End({ attempt }: { attempt: Span | undefined }) {
  if (!attempt) return <>…</>;
  const { kind, from, to, about } = attempt;
  if (!to) {
    return (
      <>
        running for <Ago at={from} />
      </>
    );
  }
  return (
    <>
      {kind === "failed" ? "failed" : "succeeded"} <Ago at={to} /> ago after{" "}
      {span(Date.parse(to) - Date.parse(from))} <span class="quiet">{about}</span>
    </>
  );
}

/** An attempt's log, as it is written. */
function Log({ task, id, attempt }: { task: string; id: string; attempt: number }) {
  const [text, setText] = useState<string>();
  const [error, setError] = useState<Error>();
  const end = useRef<HTMLPreElement>(null);
  useEffect(() => {
    const over = new AbortController();
    let offset = 0;
    const read = async (signal: AbortSignal) => {
      const query = { attempt, offset, wait_ms: 20_000 };
      const params = { path: { id: task, step: id }, query };
      const call = client.GET("/v1/tasks/{id}/steps/{step}/log", { params, signal });
      const page = await unwrap(call);
      offset = page.next_offset;
      const gap = page.dropped_bytes ? `\n[${bytes(page.dropped_bytes)} dropped]\n` : "";
      setText((before = "") => (before + gap + page.text).slice(-LOG_MAX));
      return !page.ended;
    };
    void follow(over.signal, read, setError);
    return () => over.abort();
  }, [task, id, attempt]);
  useEffect(() => end.current?.scrollTo(0, end.current.scrollHeight), [text]);
  if (!text && !error) return text === "" ? <p class="quiet">No log output.</p> : null;
  return (
    <details open>
      <summary>Log (attempt {attempt})</summary>
      <Failure error={error} />
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls needs the keyboard */}
      <pre class="log" ref={end} tabIndex={0}>
        {text}
      </pre>
    </details>
  );
}

function Children({ task, id, total }: { task: string; id: string; total: number }) {
  const params = { path: { id: task, step: id }, query: { limit: CHILDREN_AT_ONCE } };
  const read = () => unwrap(client.GET("/v1/tasks/{id}/steps/{step}/children", { params }));
  const { value, error } = useLive(`${task}/${id} children`, read, 3000);
  const children = value?.children ?? [];
  return (
    <details open>
      <summary>
        Child tasks{children.length < total && ` (first ${children.length} of ${total})`}
      </summary>
      <Failure error={error} />
      <ol class="children">
        {children.map((child) => (
          <li key={child.id}>
            <State name={child.state} /> <a href={`/tasks/${child.id}`}>{child.id}</a>{" "}
            <span class="quiet">{child.error}</span>
          </li>
        ))}
      </ol>
    </details>
  );
}
