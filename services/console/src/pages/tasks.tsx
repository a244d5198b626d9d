// The task list. Filters are stored in the URL, so that views can be shared.

import { useState } from "preact/hooks";
import { useLocation } from "preact-iso";
import { Ago, Failure, State, useTitle } from "../components/parts";
import { filterOfMany, RewindManyButton } from "../dialogs/rewind-many";
import { client, entriesOf, type Schemas, unwrap } from "../lib/api";
import { useLive } from "../lib/live";
import { words } from "../lib/text";

type Task = Schemas["TaskView"];

/** Enough to fill a window, so that the first view comes soon and is small. */
const FIRST = 50;
const PAGE = 200;
const STATES = [
  "queued",
  "running",
  "waiting",
  "blocked",
  "cancelling",
  "completed",
  "failed",
  "cancelled",
];
const REASONS = [
  "any",
  "approval",
  "input",
  "signal",
  "timer",
  "task",
  "failures",
  "worker_died",
  "uncertain_effect",
  "effect_changed",
  "replay_mismatch",
  "undo_failed",
  "lease",
  "limit",
  "lease_expired",
  "lease_data",
  "stale_data",
  "verification",
  "taken",
  "paused",
];
const TEXTS = [
  { name: "text", label: "Search ID, goal or labels" },
  { name: "kind", label: "Kind" },
  { name: "owner", label: "Owner" },
  { name: "label", label: "Label (key=value)" },
];

export function Tasks() {
  useTitle("Tasks");
  const { query, route } = useLocation();
  const [pages, setPages] = useState(1);
  const names = ["state", "waiting", ...TEXTS.map((text) => text.name)];
  const filter = Object.fromEntries(
    names.flatMap((name) => (query[name] ? [[name, query[name]] as const] : [])),
  );
  const key = new URLSearchParams(filter).toString();
  const many = filterOfMany(filter);
  // Text search is not indexed, so poll less often.
  const pauseMs = (filter.text ? 10_000 : 2000) * pages;
  const { value, error } = useLive(key, () => read(filter, pages), pauseMs);
  const set = (name: string, choice: string) => {
    const next = new URLSearchParams(filter);
    if (choice === "") next.delete(name);
    else next.set(name, choice);
    setPages(1);
    route(next.size > 0 ? `/?${next}` : "/", true);
  };
  return (
    <>
      <h1>Tasks</h1>
      {/* biome-ignore lint/a11y/useSemanticElements: `search` is too new for some browsers */}
      <form class="filters" role="search" onSubmit={(event) => event.preventDefault()}>
        <Choice
          label="State"
          value={query.state}
          choices={STATES}
          onChoice={(s) => set("state", s)}
        />
        <Choice
          label="Hold reason"
          value={query.waiting}
          choices={REASONS}
          onChoice={(reason) => set("waiting", reason)}
        />
        {TEXTS.map(({ name, label }) => (
          <label key={name}>
            {label}
            <input
              type="search"
              value={query[name] ?? ""}
              onChange={(event) => set(name, event.currentTarget.value.trim())}
            />
          </label>
        ))}
      </form>
      <Failure error={error} />
      {many && <RewindManyButton filter={many} />}
      <ol class="tasks">
        {value?.entries.map((task) => (
          <Row key={task.id} task={task} />
        ))}
      </ol>
      {value?.entries.length === 0 && !value.more && <Nothing filtered={key !== ""} />}
      {value?.entries.length === 0 && value.more && (
        <p class="empty">No matches among the most recent tasks.</p>
      )}
      {value?.more && (
        <button type="button" onClick={() => setPages(pages + 1)}>
          Show more
        </button>
      )}
    </>
  );
}

function read({ label, ...rest }: Record<string, string>, pages: number) {
  const enough = pages === 1 ? FIRST : (pages - 1) * PAGE;
  const limit = Math.min(enough, PAGE);
  const filter = { ...rest, ...(label && { label: [label] }), limit };
  const readPage = async (cursor: { cursor?: string }) => {
    const query = { ...filter, ...cursor };
    const page = await unwrap(client.GET("/v1/tasks", { params: { query } }));
    return { entries: page.tasks, next: page.next_cursor };
  };
  return entriesOf<Task>(enough, readPage, pages);
}

function Nothing({ filtered }: { filtered: boolean }) {
  if (filtered) return <p class="empty">No tasks match these filters.</p>;
  return (
    <p class="empty">
      No tasks yet. <a href="/submit">Submit one</a>, or run{" "}
      <code>standfast submit examples/release-notes.yaml</code>.
    </p>
  );
}

interface ChoiceProps {
  label: string;
  value: string | undefined;
  choices: string[];
  onChoice: (choice: string) => void;
}

function Choice({ label, value, choices, onChoice }: ChoiceProps) {
  return (
    <label>
      {label}
      <select value={value ?? ""} onChange={(event) => onChoice(event.currentTarget.value)}>
        <option value="">–</option>
        {choices.map((choice) => (
          <option key={choice} value={choice}>
            {words(choice)}
          </option>
        ))}
      </select>
    </label>
  );
}

function Row({ task }: { task: Task }) {
  const { steps } = task;
  const ended = [steps.succeeded, steps.failed, steps.skipped, steps.cancelled];
  const settled = ended.reduce<number>((sum, count) => sum + (count ?? 0), 0);
  return (
    <li>
      <a href={`/tasks/${task.id}`}>
        <State name={task.state} />
        <span class="name">
          {task.goal || task.kind}
          <small>
            {task.kind} · {task.id} · {task.owner}
          </small>
        </span>
        <span class="quiet">{why(task)}</span>
        <progress value={settled} max={steps.total} title={`${settled} of ${steps.total} steps`} />
        <span class="quiet age">
          <Ago at={task.created_at} />
        </span>
      </a>
    </li>
  );
}

function why(task: Task): string {
  const [hold] = task.holds ?? [];
  if (hold) return `${hold.step ? `${hold.step}: ` : ""}${hold.message}`;
  if (task.pause) return "paused";
  if (task.failure) return task.failure.message;
  return task.waiting_for ? `waiting: ${words(task.waiting_for)}` : "";
}
