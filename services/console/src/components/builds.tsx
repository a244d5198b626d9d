// The builds, and the tasks that keep an old one from being stopped.

import { useState } from "preact/hooks";
import { client, type Schemas, unwrap } from "../lib/api";
import { useLive } from "../lib/live";
import { sentence } from "../lib/text";
import { Failure, Table } from "./parts";

const TASKS_SHOWN = 100;

export function Builds() {
  const { value, error } = useLive("builds", () => unwrap(client.GET("/v1/builds")), 3000);
  const [chosen, setChosen] = useState<string>();
  if (!error && !value?.builds.length) return null;
  return (
    <>
      <h2>Builds</h2>
      <Failure error={error} />
      <Table label="Builds" columns={["Build", "Workers", "Open tasks", "Status"]}>
        {value?.builds.map((it) => (
          <tr key={it.build}>
            <td>
              <code>{it.build}</code>
            </td>
            <td>{it.workers}</td>
            <td>
              <button
                type="button"
                disabled={it.tasks === 0}
                aria-label={`Tasks on ${it.build}`}
                aria-expanded={chosen === it.build}
                onClick={() => setChosen(chosen === it.build ? undefined : it.build)}
              >
                {it.tasks}
                {it.has_more_tasks && "+"}
              </button>
            </td>
            <td>{statusOf(it)}</td>
          </tr>
        ))}
      </Table>
      {chosen && <TasksOnBuild build={chosen} />}
    </>
  );
}

function statusOf({ status, draining }: Schemas["BuildView"]): string {
  if (status === "offline") return "Offline: its tasks need it or a compatible build";
  if (status !== "needed") return sentence(status);
  return draining ? "Draining: its tasks need it" : "Its tasks are moving to the newer build";
}

function TasksOnBuild({ build }: { build: string }) {
  const read = () => unwrap(client.GET("/v1/functions", { params: { query: { build } } }));
  const { value, error } = useLive(`functions ${build}`, read, 10_000);
  return (
    <>
      <Failure error={error} />
      <Table label={`Open tasks on ${build}`} columns={["Task", "Function", "Last mismatch"]}>
        {value?.functions.slice(0, TASKS_SHOWN).map(({ task, step, mismatch, ...it }) => (
          <tr key={`${task}/${step}`}>
            <td>
              <a href={`/tasks/${task}`}>
                <code>{task}</code>
              </a>
            </td>
            <td>{it.function}</td>
            <td>{mismatch && `${mismatch.build}: ${mismatch.call} ${mismatch.problem}`}</td>
          </tr>
        ))}
      </Table>
      {value && value.functions.length > TASKS_SHOWN && (
        <p class="quiet">
          For all of them, run <code>standfast workers --build {build}</code>.
        </p>
      )}
    </>
  );
}
