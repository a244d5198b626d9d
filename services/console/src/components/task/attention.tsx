// What matters now: open holds, the error or result, or the work in progress, beside the input.

import type { ComponentChild } from "preact";
import { CorrectButton } from "../../dialogs/correct";
import { stepsBack } from "../../dialogs/rewind";
import { client, type Schemas, unwrap } from "../../lib/api";
import { isIdle } from "../../lib/holds";
import type { Live } from "../../lib/live";
import { useChunks } from "../../lib/task/chunks";
import { needsOperator } from "../../lib/task/follow";
import { type Step, stateOf } from "../../lib/task/history";
import { hasContinued } from "../../lib/task/lineage";
import { taskLink } from "../../lib/task/links";
import { fieldsOf } from "../../lib/task/messages";
import { useRead } from "../../lib/task/reload";
import { json, plural, second, words } from "../../lib/text";
import { readEffects } from "../effect";
import { Exception } from "../exception";
import { HoldList } from "../hold";
import { StateIcon } from "../icon";
import { Failure } from "../parts";
import { HoldMessage, ServerMessage } from "../server-message";
import { Value } from "../value";
import { Fact, type TaskProps } from "./header";

const ACTIVE_MAX = 3;
/** In display order. */
const ACTIVE_STATES = ["running", "retrying", "ready", "held"];
const ARGUMENTS_MAX = 20;
/** The end of a step's streamed text that fits on its line. */
const TAIL_CHARS = 160;

interface AttentionProps extends TaskProps {
  input: Live<unknown>;
}

export function Attention(props: AttentionProps) {
  const { task, explain, holds, result } = props.summary;
  const error = result?.error;
  return (
    <div class="attention">
      <div>
        {explain.why.unreplicated && (
          <section class="hold is-blocked" aria-label="Replication">
            <h3>Waiting for Redis replicas</h3>
            <p>
              No side effect is sent, and a failover can lose a recent approval or cancellation.{" "}
              <ServerMessage text={explain.why.unreplicated} />.
            </p>
          </section>
        )}
        <ErrorOutsideHolds summary={props.summary} />
        <Holds {...props} />
        {task.ended_at && <UncertainEffects {...props} />}
        <Superseded task={task} />
        {task.state === "completed" && !hasContinued(task) && result && (
          <Result output={result.output} />
        )}
        {!task.ended_at && holds.length === 0 && !error && <Activity {...props} />}
        <Published {...props} />
      </div>
      <Input {...props} />
    </div>
  );
}

export function ErrorOutsideHolds({ summary }: Pick<TaskProps, "summary">) {
  const { task, holds, result } = summary;
  const error = result?.error;
  // A step's failure is displayed in its hold, together with the ways to resolve it.
  const isInHold = (error?.task ?? task.id) === task.id && !holds.every(isIdle);
  return error && !isInHold ? <TaskError task={task} error={error} /> : null;
}

export function Holds({ summary, trace, onChange }: Omit<TaskProps, "now">) {
  const { task, explain, holds, questions } = summary;
  const total = explain.why.holds?.filter(needsOperator).length ?? 0;
  const errorOf = ({ step, reason }: Schemas["HoldView"]) =>
    reason === "failures" ? trace.steps.find(({ id }) => id === step)?.failure?.error : undefined;
  const items = holds.map((hold) => {
    return { task: task.id, hold, question: questions.get(hold), error: errorOf(hold) };
  });
  return <HoldList {...{ items, total, onChange }} />;
}

/** An ended task has no holds, but its uncertain side effects still need an answer. */
function UncertainEffects({ summary, onChange }: TaskProps) {
  const { task, explain } = summary;
  const read = async () => (explain.open.uncertain?.length ? readEffects(task.id) : []);
  const { value: effects = [] } = useRead(task.id, read, [summary]);
  const uncertain = effects.filter((it) => it.standing === "uncertain");
  const holdOf = ({
    step,
    name,
    key,
    since,
    answers,
  }: Schemas["EffectView"]): Schemas["HoldView"] => ({
    ...{ step, since, effect: { name, key }, answers: answers ?? [], ends_by: [] },
    reason: "uncertain_effect",
    class: "blocked",
    message:
      "This side effect may have happened. Check the external system, and record the outcome.",
  });
  const items = uncertain.map((effect) => ({ task: task.id, hold: holdOf(effect) }));
  return <HoldList {...{ items, onChange }} />;
}

/** Points from an earlier generation, or one that a rewind has replaced, to the current one. */
function Superseded({ task }: { task: Schemas["TaskView"] }) {
  const current = task.lineage?.latest ?? task.lineage?.next;
  if (!current || current === task.id) return null;
  return (
    <section class="box surface" aria-label="Continuation">
      <h2>{task.lineage?.next ? "Continued as new" : "Replaced by a rewind"}</h2>
      <p>
        The job's status and result are those of its current generation,{" "}
        <a href={taskLink(current)}>{current}</a>.
      </p>
    </section>
  );
}

function Result({ output }: { output: unknown }) {
  return (
    <section class="box surface" aria-label="Result">
      <h2>Result</h2>
      {output == null ? <p class="quiet">The task returned no value.</p> : <Value value={output} />}
    </section>
  );
}

function TaskError({ task, error }: { task: Schemas["TaskView"]; error: Schemas["TaskError"] }) {
  const { stop } = task;
  if (task.state === "cancelled" && stop) {
    return (
      <section class="box surface" aria-label="Cancellation">
        <h2>Cancelled</h2>
        <p>
          By {stop.by} at {second(stop.at)}, in {stop.mode} mode
          {stop.reason ? `: ${stop.reason}` : "."}
        </p>
      </section>
    );
  }
  const origin = error.task ?? task.id;
  // Only the child's own page can resolve its hold.
  const link = taskLink(origin, { step: error.step ?? undefined });
  return (
    <section class="hold is-blocked" aria-label="Error">
      <h3>
        {origin === task.id ? "Task failed" : "Child task failed"}{" "}
        {(error.step || origin !== task.id) && (
          <a href={link}>
            <code>{[origin !== task.id && origin, error.step].filter(Boolean).join("/")}</code>
          </a>
        )}
      </h3>
      <Exception message={error.message} details={error} />
    </section>
  );
}

export function Activity({ summary: { task, explain }, trace }: Omit<TaskProps, "now">) {
  const chunksOf = useChunks(task.id, task.state === "running");
  const unfinished = trace.steps.filter(({ state }) => ACTIVE_STATES.includes(state));
  const callers = new Set(unfinished.map(({ called_by }) => called_by));
  const active = unfinished
    .filter(({ id }) => !callers.has(id))
    .sort((one, other) => ACTIVE_STATES.indexOf(one.state) - ACTIVE_STATES.indexOf(other.state));
  const streamed = ({ id, attempt, state }: Step) => {
    const last = state === "running" ? chunksOf(id, attempt).at(-1) : undefined;
    if (last?.type === "call") return `Calling ${last.name}`;
    return last && "text" in last ? last.text.slice(-TAIL_CHARS) : undefined;
  };
  const { at } = explain.next;
  const finished = trace.steps.filter(({ state }) => state === "succeeded");
  const room = ACTIVE_MAX - Math.max(active.length, 1);
  const shown = [...(room > 0 ? finished.slice(-room) : []), ...active.slice(0, ACTIVE_MAX)];
  return (
    <section class="box surface activity" aria-label="Activity">
      <h2>
        {task.stop ? `Cancelling in ${task.stop.mode} mode` : "In progress"}
        {active.length > ACTIVE_MAX && <small>{plural(active.length, "active step")}</small>}
      </h2>
      {shown.map((step) => (
        <p key={step.id}>
          <StateIcon name={stateOf(step)} />
          <a href={taskLink(task.id, { step: step.id })}>{step.id}</a>
          <span class="name">{streamed(step) ?? statusOf(step)}</span>
        </p>
      ))}
      {active.length === 0 && (
        <p class="quiet">{at ? `Continues at ${second(at)}` : "No step is active."}</p>
      )}
    </section>
  );
}

const WAITING_FOR: Record<Schemas["WaitingFor"], string> = {
  no_worker: "No worker is online for this handler and queue",
  unsubscribed: "No worker is taking steps from this queue",
  concurrency: "Waiting for a concurrency limit",
  rate: "Waiting for a rate limit",
  queue_paused: "The queue is paused",
};

/** Describes what an unfinished step is doing, or why a step was skipped. */
export function statusOf(step: Step): ComponentChild {
  const { state, hold, waiting_for: reason, throttled_by: limit, retry_at: retryAt } = step;
  if (hold) return <HoldMessage hold={hold} />;
  if (reason) return `${WAITING_FOR[reason] ?? words(reason)} (${limit ?? step.queue})`;
  if (retryAt) return `Next retry at ${second(retryAt)}`;
  if (step.skip_reason === "withdrawn") return "Withdrawn by a rewind";
  if (step.skip_reason) return `Skipped (${step.skip_reason})`;
  if (step.stalled) return "The worker's heartbeat is overdue";
  return step.summary ?? (state === "ready" ? `Queued in ${step.queue}` : "");
}

function Input({ summary: { task }, trace, onChange, input: { value, error } }: AttentionProps) {
  if (error) return <Failure error={error} />;
  if (value == null || json(value) === "{}") return null;
  return (
    <section class="box surface input" aria-label="Task input">
      <h2>Input</h2>
      {stepsBack(task, trace.steps).length > 0 && <CorrectButton id={task.id} onDone={onChange} />}
      <Arguments input={value} />
    </section>
  );
}

function Published({ summary }: TaskProps) {
  const { id } = summary.task;
  const read = () => unwrap(client.GET("/v1/tasks/{id}/published", { params: { path: { id } } }));
  const { value, error } = useRead(`${id} published`, read, [summary]);
  if (!value) return <Failure error={error} />;
  if (Object.keys(value.values).length === 0) return null;
  return (
    <section class="box surface" aria-label="Published values">
      <h2>Published values</h2>
      <Arguments input={value.values} />
    </section>
  );
}

/** Lists a few named arguments, and shows any other input as JSON. */
function Arguments({ input }: { input: unknown }) {
  const fields = Array.isArray(input) ? [] : Object.entries(fieldsOf(input));
  const isFlat = fields.every(([, value]) => typeof value !== "object" || value === null);
  if (fields.length === 0 || fields.length > ARGUMENTS_MAX || !isFlat)
    return <Value value={input} />;
  return (
    <dl class="arguments" tabIndex={0}>
      {fields.map(([name, value]) => (
        <Fact key={name} name={name}>
          {typeof value === "string" ? value : <span class="json-literal">{json(value)}</span>}
        </Fact>
      ))}
    </dl>
  );
}
