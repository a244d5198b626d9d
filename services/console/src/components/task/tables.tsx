// The tabs that list a task's side effects, artifacts and events.

import { useState } from "preact/hooks";
import { client, entriesOf, type Schemas, unwrap } from "../../lib/api";
import type { LiveTrace } from "../../lib/task/follow";
import { taskLink } from "../../lib/task/links";
import { useRead } from "../../lib/task/reload";
import { bytes, json, second } from "../../lib/text";
import { Failure, State, Table } from "../parts";
import { Value } from "../value";
import { Verify } from "./verify";

type Task = Schemas["TaskView"];

const ROWS_AT_ONCE = 200;
const PREVIEW_CHARS = 160;
const STANDINGS = {
  landed: "confirmed",
  not_landed: "not_applied",
  in_flight: "in_flight",
  uncertain: "uncertain",
};

function StepLink({ task, step }: { task: Task; step: string }) {
  return <a href={taskLink(task.id, { step })}>{step}</a>;
}

function More({ onClick }: { onClick: () => void }) {
  return (
    <div class="buttons">
      <button type="button" onClick={onClick}>
        Show more
      </button>
    </div>
  );
}

/** A value on one line, which expands. */
function Folded({ value }: { value: unknown }) {
  const [isOpen, setOpen] = useState(false);
  const text = json(value);
  if (value == null || text === "{}") return null;
  return (
    <details class="folded" onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary class="name">
        <code>{text.slice(0, PREVIEW_CHARS)}</code>
      </summary>
      {isOpen && <Value value={value} />}
    </details>
  );
}

/** `planned` are the steps that declare a side effect and have not started. */
export function Effects({ task, planned }: { task: Task; planned: string[] }) {
  const [pages, setPages] = useState(1);
  const readPage = async (cursor: { cursor?: string }) => {
    const params = { path: { id: task.id }, query: { limit: ROWS_AT_ONCE, ...cursor } };
    const page = await unwrap(client.GET("/v1/tasks/{id}/effects", { params }));
    return { entries: page.effects, next: page.next_cursor };
  };
  const { value, error } = useRead(
    task.id,
    () => entriesOf(pages * ROWS_AT_ONCE, readPage, pages),
    [task, pages],
  );
  return (
    <>
      <Failure error={error} />
      <Table
        label="Side effects"
        columns={["Step", "Status", "Class", "Request", "Receipt", "Attempted at"]}
      >
        {value?.entries.map((effect) => (
          <tr key={effect.key}>
            <th scope="row">
              <StepLink task={task} step={effect.step} />
              {!/^main(\.handler)?$/.test(effect.name) && ` ${effect.name}`}
              {effect.sent_by && <div class="quiet">Sent by {effect.sent_by}</div>}
            </th>
            <td>
              <State name={effect.undone_at ? "undone" : STANDINGS[effect.standing]} />
            </td>
            <td>{effect.class}</td>
            <td>
              {[effect.says, effect.target].filter(Boolean).join(" · ")}
              <Folded value={contentOf(effect.request)} />
            </td>
            <td>
              <Folded value={contentOf(effect.receipt)} />
            </td>
            <td class="time">{second(effect.intended_at)}</td>
          </tr>
        ))}
        {planned.map((step) => (
          <tr key={step}>
            <th scope="row">
              <StepLink task={task} step={step} />
            </th>
            <td colSpan={5}>
              <State name="planned" />
            </td>
          </tr>
        ))}
      </Table>
      {value?.more && <More onClick={() => setPages(pages + 1)} />}
    </>
  );
}

/** A request or receipt that is too large to list has only its digest and size. */
function contentOf(exchange: Schemas["Exchange"] | null | undefined): unknown {
  return exchange && "value" in exchange ? exchange.value : exchange;
}

export function Artifacts({ task }: { task: Task }) {
  const [shown, setShown] = useState(ROWS_AT_ONCE);
  const params = { path: { id: task.id } };
  const read = () => unwrap(client.GET("/v1/tasks/{id}/artifacts", { params }));
  const { value, error } = useRead(task.id, read, [task]);
  const artifacts = value?.artifacts ?? [];
  return (
    <>
      <Failure error={error} />
      <Table label="Artifacts" columns={["File", "Step", "Size", "SHA-256"]}>
        {artifacts.slice(0, shown).map(({ name, step, url, sha256, bytes: size }) => (
          <tr key={url}>
            <th scope="row">
              <a href={url} download={name.split("/").pop()}>
                {name}
              </a>
            </th>
            <td>
              <StepLink task={task} step={step} />
            </td>
            <td>{bytes(size)}</td>
            <td>
              <code title={sha256}>{sha256.slice(0, 12)}</code>
            </td>
          </tr>
        ))}
      </Table>
      {artifacts.length > shown && <More onClick={() => setShown(shown + ROWS_AT_ONCE)} />}
    </>
  );
}

export function History({ trace, onRepaired }: { trace: LiveTrace; onRepaired: () => void }) {
  const { task, events } = trace;
  const [shown, setShown] = useState(ROWS_AT_ONCE);
  const [isNewestFirst, setNewestFirst] = useState(false);
  const rows = isNewestFirst ? events.slice(-shown).reverse() : events.slice(0, shown);
  return (
    <>
      <div class="history-tools">
        <button
          type="button"
          aria-pressed={isNewestFirst}
          onClick={() => setNewestFirst(!isNewestFirst)}
        >
          Newest first
        </button>
        <Verify id={task.id} onRepaired={onRepaired} />
      </div>
      <Table label="History" columns={["Number", "Time (UTC)", "Event", "Step", "Actor", "Data"]}>
        {rows.map(({ sequence, at, type, step, actor, data }) => (
          <tr key={sequence}>
            <td class="quiet">{sequence}</td>
            <td class="time">{at.replace("T", " ").replace("Z", "")}</td>
            <th scope="row">{type}</th>
            <td class="time">{step && <StepLink task={task} step={step} />}</td>
            <td class="quiet">{actor}</td>
            <td>
              <Folded value={data} />
            </td>
          </tr>
        ))}
      </Table>
      {events.length > shown && <More onClick={() => setShown(shown + ROWS_AT_ONCE)} />}
    </>
  );
}
