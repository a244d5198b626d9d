// The side panel with everything about the selected step.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { CorrectButton } from "../../dialogs/correct";
import { ForkButton } from "../../dialogs/fork";
import { RewindButton, stepsBack } from "../../dialogs/rewind";
import { amendInput, settle, stopAttempt, take } from "../../lib/actions";
import { cardKey, compare, digestOf, type Held } from "../../lib/shown-holds";
import { needsOperator } from "../../lib/task/follow";
import {
  durationOf,
  isSettled,
  type Span,
  type Step,
  spansOf,
  stateOf,
  sumOf,
  timeIn,
} from "../../lib/task/history";
import { taskLink } from "../../lib/task/links";
import { isModelCall } from "../../lib/task/messages";
import { readStep, type Trace } from "../../lib/task/reader";
import { useRead } from "../../lib/task/reload";
import { amount, duration, json, second, sentence } from "../../lib/text";
import { Exception } from "../exception";
import { HoldList } from "../hold";
import { HoldEnded } from "../hold-ended";
import { Icon } from "../icon";
import { ActionButton, ActionDialog, Failure, State } from "../parts";
import { Value } from "../value";
import { Artifact, FileContent, WORKSPACE_DIFF } from "./artifact";
import { Attempts, Log } from "./attempts";
import { statusOf } from "./attention";
import { Conversation, LiveOutput } from "./conversation";
import { Fact, isCheckpoint } from "./header";
import "../../styles/panel.css";

/** Hold reasons for which an operator can supply the step's output. */
const MANUAL = new Set(["taken", "failures", "worker_died"]);
/** Meters that the server counts for limits, which are not costs. */
const COUNTERS = new Set(["attempts", "failures", "repeats", "idle_steps", "seconds"]);

interface PanelProps {
  /** The task that the step belongs to. */
  trace: Trace;
  id: string;
  /** Whether that task is a descendant of the page's task. */
  isNested: boolean;
  now: number;
  closeLink: string;
  linkTo: (step: string) => string;
  onChange: () => void;
}

type LoadedProps = PanelProps & { step: Step };

export function StepPanel(props: PanelProps) {
  const { trace, id, isNested, closeLink } = props;
  const task = trace.task.id;
  const read = () => readStep(task, id);
  const listed = trace.steps.find((step) => step.id === id);
  const { value, error, reload } = useRead(`${task}/${id}`, read, [json(listed)]);
  const onChange = () => {
    reload();
    props.onChange();
  };
  const step = value ?? listed;
  return (
    <section class="panel surface" aria-label={`Step ${id}`}>
      <div class="panel-head">
        <h2>{id}</h2>
        {step && <State name={stateOf(step)} />}
        {isNested && <a href={taskLink(task, { step: id })}>Open in child task</a>}
        <a class="button ghost close" href={closeLink} aria-label="Close the step">
          <Icon name="close" />
        </a>
        {value && <Actions {...props} step={value} onChange={onChange} />}
      </div>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls needs the keyboard */}
      <div class="panel-body" tabIndex={0}>
        <Failure error={error} />
        {value && <Details {...props} step={value} onChange={onChange} />}
        {!value && !error && <p class="empty">Loading…</p>}
      </div>
    </section>
  );
}

function Actions({ trace: { task }, id, step, onChange }: LoadedProps) {
  const canRewind = stepsBack(task, [step]).includes(id);
  const isManual = MANUAL.has(step.hold?.reason ?? "");
  return (
    <div class="buttons">
      {canRewind && (
        <RewindButton id={task.id} title="Rewind to here" steps={[id]} onDone={onChange} />
      )}
      {!task.parent && !task.conversation && isCheckpoint(step) && (
        <ForkButton id={task.id} title="Fork from here" steps={[id]} after={id} />
      )}
      {step.state === "running" && (
        <ActionButton action={stopAttempt(task.id, id, step.attempt)} onDone={onChange} />
      )}
      {step.state === "pending" && step.attempt === 0 && (
        <ActionButton action={amendInput(task.id, id)} onDone={onChange} />
      )}
      <Settle
        step={id}
        item={isManual && step.hold ? { task: task.id, hold: step.hold } : undefined}
        onDone={onChange}
      />
      {!isManual && !isSettled(step) && (
        <ActionButton action={take(task.id, id)} onDone={onChange} />
      )}
    </div>
  );
}

/** The dialog outlives its button, so that it can report that its hold has ended. */
function Settle({
  step,
  item,
  onDone,
}: {
  step: string;
  item: Held | undefined;
  onDone: () => void;
}) {
  const [opened, setOpened] = useState<Held>();
  const shown = opened && compare(opened, item ? [item] : [], cardKey);
  const onClose = () => setOpened(undefined);
  return (
    <>
      {item && (
        <button type="button" onClick={() => setOpened(item)}>
          Complete manually
        </button>
      )}
      {shown && (
        <ActionDialog
          action={settle(opened.task, step, digestOf(opened))}
          ended={
            shown.hasEnded && (
              <HoldEnded shown={shown}>
                <button type="button" onClick={onClose}>
                  Close
                </button>
              </HoldEnded>
            )
          }
          {...{ onDone, onClose }}
        />
      )}
    </>
  );
}

function Details(props: LoadedProps) {
  const { trace, id, step, isNested, now, linkTo, onChange } = props;
  const task = trace.task.id;
  const history = trace.histories.get(id);
  const spans = spansOf(step, history);
  const [picked, setPicked] = useState<number>();
  const attempt = picked ?? step.attempt;
  const { hold, failure } = step;
  const hasFailed = failure && step.state !== "succeeded" && step.state !== "running";
  const isModel = isModelCall(step);
  const diff = step.artifacts?.find(({ name }) => name === WORKSPACE_DIFF);
  const files = step.artifacts?.filter((artifact) => artifact !== diff) ?? [];
  const status = step.state === "succeeded" || hold?.reason === "failures" ? "" : statusOf(step);
  const canAnswerHere = hold && !needsOperator(hold) && !isNested && hold.answers?.length;
  return (
    <>
      <Figures {...props} spans={spans} />
      <HoldList items={canAnswerHere ? [{ task, hold }] : []} onChange={onChange} />
      {!canAnswerHere && status && <p class="notice">{status}</p>}
      {history?.isInherited && <p class="notice">The result was copied from the source task.</p>}
      {hasFailed && (
        <Section title="Error">
          <Exception message={failure.message} details={failure.error} />
        </Section>
      )}
      {isModel && (
        <Section title="Conversation">
          <Conversation {...{ trace, step, linkTo }} />
        </Section>
      )}
      {!isModel && step.state === "running" && <LiveOutput task={task} step={step} />}
      <Values {...props} isOpen={!isModel} />
      {diff && (
        <Section title="Workspace diff">
          <FileContent key={diff.sha256} artifact={diff} />
        </Section>
      )}
      {files.length > 0 && (
        <Section title="Artifacts">
          {files.map((artifact) => (
            <Artifact key={artifact.name} artifact={artifact} />
          ))}
        </Section>
      )}
      {step.attempt > 1 && !history?.isInherited && (
        <Section title="Attempts">
          <Attempts
            {...{ step, spans, now, costs: history?.costs, chosen: attempt }}
            onChoose={(number) => setPicked(number === step.attempt ? undefined : number)}
          />
        </Section>
      )}
      {attempt > 0 && <Log key={attempt} {...{ task, id, attempt }} />}
      <Placement {...props} />
    </>
  );
}

function Values({
  trace: { task },
  id,
  step,
  isOpen,
  onChange,
}: LoadedProps & { isOpen: boolean }) {
  const { input, output } = step;
  const canCorrect = step.state === "succeeded" && stepsBack(task, [step]).includes(id);
  return (
    <>
      {input != null && json(input) !== "{}" && (
        <Section title="Input" isOpen={isOpen}>
          <Value value={input} />
        </Section>
      )}
      {(output !== undefined || canCorrect) && (
        <Section title="Output" isOpen={isOpen}>
          <Value value={output} />
          {canCorrect && (
            <CorrectButton id={task.id} step={id} output={output ?? null} onDone={onChange} />
          )}
        </Section>
      )}
    </>
  );
}

function Section(props: { title: string; isOpen?: boolean; children: ComponentChildren }) {
  return (
    <details class="section" open={props.isOpen ?? true}>
      <summary>{props.title}</summary>
      {props.children}
    </details>
  );
}

function Figures({ trace, id, step, spans, now }: LoadedProps & { spans: Span[] }) {
  const history = trace.histories.get(id);
  const current = spans.filter(({ isRewound }) => !isRewound);
  const hasAttempts = current.some(({ attempt }) => attempt);
  const times = {
    [hasAttempts ? "Run time" : "Duration"]: hasAttempts
      ? timeIn(current, ["ran", "failed"], now)
      : durationOf(current, now),
    Queued: timeIn(current, ["queued"], now),
    Waited: hasAttempts ? timeIn(current, ["held", "retrying", "suspended"], now) : 0,
  };
  const { usd: _, ...meters } = sumOf(history?.costs.values() ?? []);
  const hasSplit = "input_tokens" in meters && "output_tokens" in meters;
  const costs = Object.entries({ usd: step.cost_usd_micros ?? 0, ...meters }).filter(
    ([meter, micros]) => micros > 0 && !COUNTERS.has(meter) && !(meter === "tokens" && hasSplit),
  );
  return (
    <dl class="facts">
      {Object.entries(times).map(([name, ms]) =>
        ms ? (
          <Fact key={name} name={name}>
            {duration(ms)}
          </Fact>
        ) : null,
      )}
      {costs.map(([meter, micros]) => (
        <Fact key={meter} name={meter === "usd" ? "Cost" : sentence(meter)}>
          {amount(meter, micros)}
        </Fact>
      ))}
    </dl>
  );
}

/** Where and when the step ran, and who let it run. */
function Placement({ trace, id, step, linkTo }: LoadedProps) {
  const { uses, queue, worker, started_at, ended_at, attempts_max, charged, needs = [] } = step;
  const answers = trace.histories.get(id)?.answers ?? [];
  return (
    <Section title="Details">
      <dl class="pairs">
        <Fact name="Handler">{uses}</Fact>
        {attempts_max && <Fact name="Queue">{queue}</Fact>}
        {worker && <Fact name="Worker">{worker}</Fact>}
        {started_at && <Fact name="Started">{second(started_at)}</Fact>}
        {ended_at && <Fact name="Ended">{second(ended_at)}</Fact>}
        {charged > 0 && (
          <Fact name="Retry limit">{`${charged} of ${attempts_max} attempts used`}</Fact>
        )}
        {needs.length > 0 && (
          <Fact name="Needs">
            {needs.map((need) => (
              <a key={need} href={linkTo(need)}>
                {need}
              </a>
            ))}
          </Fact>
        )}
        {answers.slice(-5).map(({ actor, answer, note }, index) => (
          <Fact
            key={index}
            name="Answer"
          >{`${sentence(answer)}, by ${actor}${note ? `: ${note}` : ""}`}</Fact>
        ))}
      </dl>
    </Section>
  );
}
