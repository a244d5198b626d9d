// The task page: overview, holds, result, steps and history.

import { useState } from "preact/hooks";
import { useLocation, useRoute } from "preact-iso";
import { Graph } from "../components/graph";
import { Hold } from "../components/hold";
import { Lease } from "../components/lease";
import { ActionButton, Failure, State, useTitle } from "../components/parts";
import { Result } from "../components/result";
import { Step } from "../components/step";
import { StepList } from "../components/step-list";
import { Verify } from "../components/verify";
import { CorrectButton } from "../dialogs/correct";
import { ForkButton } from "../dialogs/fork";
import { RewindButton, stepsBack } from "../dialogs/rewind";
import { StopButton } from "../dialogs/stop";
import { amend, handOver, pause, resume } from "../lib/actions";
import { client, entriesOf, type Schemas, unwrap } from "../lib/api";
import { type Event, useHistory } from "../lib/history";
import { useLive } from "../lib/live";

const ENDED = new Set(["completed", "failed", "cancelled"]);
const STEPS_AT_ONCE = 200;
const EVENTS_AT_ONCE = 200;
/** The maximum number of holds shown. */
const HOLDS_MAX = 20;
/** The poll interval while live events are unavailable. */
const POLL_MS = 1500;

export function Task() {
  const { id = "" } = useRoute().params;
  const selected = useLocation().query.step;
  const [pages, setPages] = useState(1);
  const [reopened, setReopened] = useState(0);
  const pollMs = POLL_MS * pages;
  const { value, error, reload } = useLive(
    id,
    () => read(id, pages),
    pollMs,
    ({ task }) => pauseBeside(task, history.isLive, pollMs),
  );
  const history = useHistory(value && id, reload, reopened);
  useTitle(value ? value.task.goal || value.task.kind : id);
  if (!value) return error ? <Failure error={error} /> : <p>Loading…</p>;
  const { task, explain, lease, steps, holds, questions, result } = value;
  const holdsLeft = (explain.why.holds?.length ?? 0) - holds.length;
  const isOpen = !ENDED.has(task.state);
  const back = stepsBack(task, steps.entries);
  const changed = () => {
    if (!isOpen) setReopened(reopened + 1);
    reload();
  };
  const linkTo = (step: string) => `/tasks/${id}?step=${encodeURIComponent(step)}`;
  return (
    <>
      <header class="task">
        <h1>{task.goal || task.kind}</h1>
        <State name={task.state} />
        <p class="quiet">
          {task.kind} · <code>{task.id}</code> · {task.owner}
          {Object.entries(task.labels ?? {}).map(([name, label]) => ` · ${name}=${label}`)}
          {task.forked_from && (
            <>
              {" "}
              · forked from <a href={`/tasks/${task.forked_from.id}`}>{task.forked_from.id}</a>
            </>
          )}
          {explain.task.forks?.map((fork) => (
            <span key={fork.id}>
              {" "}
              · fork <a href={`/tasks/${fork.id}`}>{fork.id}</a>
            </span>
          ))}
          {task.parent && (
            <>
              {" "}
              · child of{" "}
              <a href={`/tasks/${task.parent.id}?step=${task.parent.step}`}>{task.parent.id}</a>
            </>
          )}
        </p>
        <div class="buttons">
          {isOpen && (
            <>
              <ActionButton action={task.pause ? resume(id) : pause(id)} onDone={reload} />
              <ActionButton action={amend(id)} onDone={reload} />
              <ActionButton action={handOver(id)} onDone={reload} />
            </>
          )}
          {back.length > 0 && (
            <>
              <RewindButton id={id} title="Rewind" steps={back} onDone={changed} />
              <CorrectButton id={id} onDone={changed} />
            </>
          )}
          {!task.parent && <ForkButton id={id} steps={settledSteps(steps.entries)} />}
          {isOpen && <StopButton id={id} onDone={reload} />}
        </div>
      </header>
      <Failure error={error} />
      <Overview {...{ explain, holds }} />
      {holds.map((hold) => (
        <Hold
          key={`${hold.step} ${hold.reason} ${hold.since}`}
          {...{ task: id, hold }}
          question={hold.reason === "task" ? undefined : questions.get(hold.step ?? "")}
          onAnswered={reload}
        />
      ))}
      {holdsLeft > 0 && <p class="quiet">Additional holds not shown: {holdsLeft}</p>}
      <Result result={result} />
      <Lease lease={lease} isOpen={isOpen} onChange={reload} />
      <h2>Steps</h2>
      <Graph {...{ steps: steps.entries, selected, linkTo }} />
      <div class={selected ? "split" : ""}>
        <div>
          <StepList {...{ task, steps: steps.entries, spans: history.spans, selected, linkTo }} />
          {steps.more && (
            <p class="quiet">
              Showing {steps.entries.length} of {task.steps.total}{" "}
              <button type="button" onClick={() => setPages(pages + 1)}>
                Show more steps
              </button>
            </p>
          )}
        </div>
        {selected && (
          <Step
            key={selected}
            task={id}
            id={selected}
            past={history.spans.get(selected)}
            costs={history.costs.get(selected)}
            view={value}
            onChange={changed}
          />
        )}
      </div>
      <Events id={id} events={history.events} onRepaired={changed} />
    </>
  );
}

function settledSteps(steps: Schemas["StepView"][]): string[] {
  const settled = steps.filter(
    (step) => !step.finally && /^(succeeded|failed|skipped)$/.test(step.state),
  );
  return settled.map(({ id }) => id);
}

/** Returns the poll interval. Polling is needed because claims and progress produce no events. */
function pauseBeside(
  task: Schemas["TaskView"],
  isTold: boolean,
  pollMs: number,
): number | undefined {
  if (ENDED.has(task.state)) return undefined;
  if (!isTold || task.steps.ready) return pollMs;
  return task.steps.running ? Math.max(pollMs, 5000) : 30_000;
}

async function read(id: string, pages: number) {
  const path = { params: { path: { id } } };
  const [task, explain, lease, steps] = await Promise.all([
    unwrap(client.GET("/v1/tasks/{id}", path)),
    unwrap(client.GET("/v1/tasks/{id}/explain", path)),
    unwrap(client.GET("/v1/tasks/{id}/lease", path)),
    entriesOf<Schemas["StepView"]>(pages * STEPS_AT_ONCE, (cursor) => readSteps(id, cursor), pages),
  ]);
  const all = explain.why.holds ?? [];
  const holds = [...all].sort((one, other) => urgency(other) - urgency(one)).slice(0, HOLDS_MAX);
  const asking = holds.filter(({ reason }) => /^(approval|input)$/.test(reason));
  const questions = await Promise.all(asking.map(({ step }) => questionOf(id, step ?? "")));
  const hasResult = ENDED.has(task.state) || task.state === "blocked";
  const result = hasResult ? await unwrap(client.GET("/v1/tasks/{id}/result", path)) : undefined;
  return { task, explain, lease, steps, holds, result, questions: new Map(questions) };
}

async function readSteps(id: string, cursor: { cursor?: string }) {
  const params = { path: { id }, query: { limit: STEPS_AT_ONCE, ...cursor } };
  const page = await unwrap(client.GET("/v1/tasks/{id}/steps", { params }));
  return { entries: page.steps, next: page.next_cursor };
}

/** Ranks holds that resolve automatically last. */
function urgency({ reason }: Schemas["HoldView"]): number {
  return /^(timer|task)$/.test(reason) ? 0 : 1;
}

/** Returns a step's question, which is undefined if it has just been answered. */
async function questionOf(id: string, step: string) {
  const call = client.GET("/v1/tasks/{id}/steps/{step}/question", {
    params: { path: { id, step } },
  });
  return [step, (await call).data] as const;
}

interface OverviewProps {
  explain: Schemas["Explain"];
  /** Only summarized here, because they are rendered below with answer buttons. */
  holds: Schemas["HoldView"][];
}

function Overview({ explain, holds }: OverviewProps) {
  const why = holds.map(({ step, message }) => (step ? `${step}: ${message}` : message));
  const sections: [string, string[]][] = [
    ["Status", explain.stands.text],
    ["Waiting on", holds.length > 0 ? why : explain.why.text],
    ["Next", explain.next.text],
    ["Side effects and artifacts", explain.landed.text],
    ["Pending effects", explain.open.text],
    ["On cancel", explain.stop_now.text],
  ];
  return (
    <dl class="overview">
      {sections
        .filter(([, lines]) => lines.length > 0)
        .map(([name, lines]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{lines.join("\n")}</dd>
          </div>
        ))}
    </dl>
  );
}

interface EventsProps {
  id: string;
  events: Event[];
  onRepaired: () => void;
}

/** Everything that has happened, the oldest first. */
function Events({ id, events, onRepaired }: EventsProps) {
  const [shown, setShown] = useState(0);
  return (
    <details onToggle={(event) => setShown(event.currentTarget.open ? EVENTS_AT_ONCE : 0)}>
      <summary>History</summary>
      <Verify id={id} onRepaired={onRepaired} />
      <ol class="events">
        {events.slice(0, shown).map((event) => (
          <li key={event.sequence}>
            <time>{event.at}</time> <strong>{event.type}</strong>{" "}
            {event.step && <code>{event.step}</code>} <span class="quiet">{event.actor}</span>
          </li>
        ))}
      </ol>
      {events.length > shown && (
        <button type="button" onClick={() => setShown(shown + EVENTS_AT_ONCE)}>
          Show more
        </button>
      )}
    </details>
  );
}
