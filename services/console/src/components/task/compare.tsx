// Compares a fork with its source: their outcomes and costs, and where their steps diverge.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { useLocation } from "preact-iso";
import { client, type Schemas, unwrap } from "../../lib/api";
import { useUpdated } from "../../lib/live";
import { ContentComparer, type Pair, pairsOf } from "../../lib/task/comparison";
import { readInput } from "../../lib/task/follow";
import { durationOf, type Step, spansOf, stateOf } from "../../lib/task/history";
import { taskLink } from "../../lib/task/links";
import { isModelCall, replyOf } from "../../lib/task/messages";
import { readStep, readTask, type Trace, TraceCache } from "../../lib/task/reader";
import { useRead, useReload } from "../../lib/task/reload";
import { dollars, duration, json, plural, second, sentence } from "../../lib/text";
import { Icon, StateIcon } from "../icon";
import { Failure, State } from "../parts";
import { Value } from "../value";
import { Reply } from "./conversation";
import "../../styles/compare.css";

const PAIRS_AT_ONCE = 200;

interface CompareProps {
  trace: Trace;
  forks: Schemas["ForkView"][];
}

export function Compare({ trace: { task }, forks }: CompareProps) {
  const { query, route } = useLocation();
  const options = [
    ...(task.forked_from ? [{ id: task.forked_from.id, name: "Source" }] : []),
    ...forks.toReversed().map(({ id, at }) => ({ id, name: `Fork of ${second(at)}` })),
  ];
  const other = (options.find(({ id }) => id === query.with) ?? options[0])?.id ?? "";
  const [source, fork] = other === task.forked_from?.id ? [other, task.id] : [task.id, other];
  const choose = (id: string) => route(taskLink(task.id, { tab: "compare", with: id }), true);
  return (
    <>
      {options.length > 1 && (
        <label class="compare-with">
          Compare with
          <select value={other} onInput={(event) => choose(event.currentTarget.value)}>
            {options.map(({ id, name }) => (
              <option key={id} value={id}>{`${name} (${id})`}</option>
            ))}
          </select>
        </label>
      )}
      <Comparison key={other} {...{ source, fork, task }} />
    </>
  );
}

type Side = Awaited<ReturnType<typeof readSide>>;

async function readSide(cache: TraceCache, id: string) {
  const task = await readTask(id);
  const [trace, input, result] = await Promise.all([
    cache.read(task),
    readInput(id),
    unwrap(client.GET("/v1/tasks/{id}/result", { params: { path: { id } } })),
  ]);
  return { ...trace, input, result };
}

function Comparison(props: { source: string; fork: string; task: Schemas["TaskView"] }) {
  const ids = [props.source, props.fork] as const;
  const [cache] = useState(() => new TraceCache());
  const [contents] = useState(() => new ContentComparer());
  const read = async () => {
    const [source, fork] = await Promise.all([readSide(cache, ids[0]), readSide(cache, ids[1])]);
    return { source, fork, pairs: await contents.refine(source, fork, pairsOf(source, fork)) };
  };
  const { value, error, reload } = useUpdated(ids.join(), read, {
    affectedBy: ({ id }) => ids.includes(id),
  });
  useReload(reload, [props.task]);
  if (!value) return error ? <Failure error={error} /> : <p class="empty">Loading…</p>;
  const { source, fork } = value;
  return (
    <section class="compare" aria-label="Comparison">
      <Failure error={error} />
      <Outcomes source={source} fork={fork} />
      <Pairs {...value} />
    </section>
  );
}

interface SidesProps {
  source: Side;
  fork: Side;
}

function Line({ name, children }: { name: ComponentChildren; children: ComponentChildren }) {
  return (
    <div class="sides">
      <div class="quiet">{name}</div>
      {children}
    </div>
  );
}

function Outcomes({ source, fork }: SidesProps) {
  const both = (cell: (side: Side) => ComponentChildren) =>
    [source, fork].map((side) => <div key={side.task.id}>{cell(side)}</div>);
  const note = (one: unknown, other: unknown) => (
    <small>{json(one) === json(other) ? "same" : "different"}</small>
  );
  const inherited = source.steps
    .filter(({ id }) => fork.histories.get(id)?.isInherited)
    .reduce((sum, step) => sum + (step.cost_usd_micros ?? 0), 0);
  const outcomeOf = ({ result }: Side) => result.error?.message ?? result.output;
  return (
    <div class="surface">
      <Line name="Task">
        {both(({ task }) => (
          <>
            <strong>{task === source.task ? "Source" : "Fork"}</strong>{" "}
            <a href={taskLink(task.id)}>{task.id}</a> <State name={task.state} />
          </>
        ))}
      </Line>
      <Line name="Duration">
        {both(({ task: { created_at, ended_at } }) =>
          ended_at ? duration(Date.parse(ended_at) - Date.parse(created_at)) : "Not finished",
        )}
      </Line>
      <Line name="Cost">
        {both((side) => (
          <>
            {dollars(side.task.cost_usd_micros)}
            {side === fork && inherited > 0 && (
              <small> + {dollars(inherited)} paid by the source</small>
            )}
          </>
        ))}
      </Line>
      {json(source.input) !== json(fork.input) && (
        <Line name={<>Input {note(source.input, fork.input)}</>}>
          {both(({ input }) => (
            <Value value={input} />
          ))}
        </Line>
      )}
      <Line
        name={
          <>
            Result{" "}
            {source.task.ended_at && fork.task.ended_at && note(outcomeOf(source), outcomeOf(fork))}
          </>
        }
      >
        {both((side) => {
          const { error, status, output } = side.result;
          if (error) return <p class="failure">{error.message}</p>;
          return status === "pending" ? (
            <span class="quiet">No result yet</span>
          ) : (
            <Value value={output} />
          );
        })}
      </Line>
    </div>
  );
}

function Pairs({ source, fork, pairs }: SidesProps & { pairs: Pair[] }) {
  const [shown, setShown] = useState(PAIRS_AT_ONCE);
  const own = pairs.filter(({ verdict }) => verdict !== "inherited");
  const inherited = pairs.length - own.length;
  // A step that only one task has may still appear in the other.
  const first = own.find(({ verdict }) => {
    if (verdict === "only in source") return fork.task.ended_at;
    return verdict === "only in fork" ? source.task.ended_at : verdict === "different result";
  });
  const after = fork.task.forked_from?.step;
  return (
    <>
      <h2>
        {first
          ? `Diverges at ${first.id}`
          : `No differences${source.task.ended_at && fork.task.ended_at ? "" : " so far"}`}
      </h2>
      <ol class="surface">
        {inherited > 0 && (
          <li class="shared">
            <Icon name="fork" /> The fork inherits {plural(inherited, "step")}
            {after && `, up to ${after}`}.
          </li>
        )}
        {own.slice(0, shown).map((pair) => (
          <PairRow key={pair.id} {...{ pair, source, fork }} isFirst={pair === first} />
        ))}
      </ol>
      {own.length > shown && (
        <div class="buttons">
          <button type="button" onClick={() => setShown(shown + PAIRS_AT_ONCE)}>
            Show more steps
          </button>
        </div>
      )}
    </>
  );
}

function PairRow({ pair, source, fork, isFirst }: SidesProps & { pair: Pair; isFirst: boolean }) {
  const [isToggled, setToggled] = useState<boolean>();
  const isOpen = isToggled ?? isFirst;
  const sides = [
    [source, pair.source],
    [fork, pair.fork],
  ] as const;
  const isDifferent = pair.verdict !== "same result" && pair.verdict !== "unfinished";
  return (
    <li class={isDifferent ? "differs" : ""}>
      <div class="sides">
        <button
          type="button"
          class="ghost"
          aria-expanded={isOpen}
          onClick={() => setToggled(!isOpen)}
        >
          <Icon name="chevron" /> {sentence(pair.verdict)}{" "}
          <span class="visually-hidden">{pair.id}</span>
        </button>
        {sides.map(([side, step]) => (
          <div key={side.task.id}>
            {step && <StepLine trace={side} step={step} />}
            {step && isOpen && <Outcome key={json(step)} task={side.task.id} id={step.id} />}
          </div>
        ))}
      </div>
    </li>
  );
}

function StepLine({ trace, step }: { trace: Trace; step: Step }) {
  const isFunction = trace.steps.some(({ called_by }) => called_by === step.id);
  const spans = spansOf(step, trace.histories.get(step.id));
  const ms =
    step.ended_at && !isFunction ? durationOf(spans, Date.parse(step.ended_at)) : undefined;
  const figures = [
    ms !== undefined && duration(ms),
    step.cost_usd_micros && dollars(step.cost_usd_micros),
  ];
  return (
    <p class="step-line">
      <StateIcon name={stateOf(step)} />
      <a class="name" href={taskLink(trace.task.id, { step: step.id })}>
        {step.id}
      </a>
      <small>{figures.filter(Boolean).join(" · ")}</small>
    </p>
  );
}

function Outcome({ task, id }: { task: string; id: string }) {
  const { value: step, error } = useRead(`${task}/${id}`, () => readStep(task, id));
  if (!step) return <Failure error={error} />;
  if (step.state !== "succeeded")
    return <p class="quiet">{step.failure?.message ?? sentence(stateOf(step))}</p>;
  const parts = isModelCall(step) ? replyOf(step.output) : [];
  return parts.length > 0 ? <Reply parts={parts} /> : <Value value={step.output} />;
}
