// The schedules, with their next and last runs.

import { useLocation } from "preact-iso";
import { ActionButton, Failure, State, Table, useTitle } from "../components/parts";
import { pauseSchedule, resumeSchedule, triggerSchedule } from "../lib/actions";
import { client, type Schemas, unwrap } from "../lib/api";
import { useLive } from "../lib/live";
import { sentence } from "../lib/text";

/** Under `/tasks`, where the server returns the console for any path. */
export const SCHEDULES = "/tasks/schedules";

const COLUMNS = ["Name", "Starts", "Timing", "Next run", "Last run", "Actions"];

export function Schedules() {
  useTitle("Schedules");
  const read = () => unwrap(client.GET("/v1/schedules"));
  const { value, error, reload } = useLive("schedules", read, 3000);
  return (
    <>
      <h1>Schedules</h1>
      <Failure error={error} />
      {value?.schedules.length === 0 && (
        <p class="empty">
          No schedules. Create one with <code>standfast schedule apply</code>.
        </p>
      )}
      {value && value.schedules.length > 0 && (
        <Table label="Schedules" columns={COLUMNS}>
          {value.schedules.map((schedule) => (
            <Row key={schedule.name} schedule={schedule} onChange={reload} />
          ))}
        </Table>
      )}
      {!value && !error && <p class="quiet">Loading…</p>}
    </>
  );
}

function Row({ schedule, onChange }: { schedule: Schemas["ScheduleView"]; onChange: () => void }) {
  const { route } = useLocation();
  const { name, definition, paused, next_runs, last_run } = schedule;
  const [next] = next_runs;
  return (
    <tr>
      <th scope="row">{name}</th>
      <td>{schedule.starts}</td>
      <td>
        {definition.cron ? (
          <>
            <code>{definition.cron}</code> {definition.timezone}
          </>
        ) : (
          `Every ${definition.every}`
        )}
      </td>
      <td>{paused ? <State name="paused" /> : next ? <Time at={next} /> : "None"}</td>
      <td>{last_run ? <LastRun run={last_run} /> : "None"}</td>
      <td>
        <div class="buttons">
          <ActionButton
            action={(paused ? resumeSchedule : pauseSchedule)(name)}
            onDone={onChange}
          />
          <ActionButton
            action={triggerSchedule(name, (task) => route(`/tasks/${task}`))}
            onDone={onChange}
          />
        </div>
      </td>
    </tr>
  );
}

function LastRun({ run }: { run: Schemas["ScheduledRun"] }) {
  const task = run.task && <a href={`/tasks/${run.task}`}>{run.task}</a>;
  return (
    <>
      <Time at={run.time} />
      <div>
        {run.outcome === "skipped" && task ? (
          <>Skipped: {task} was unfinished</>
        ) : (
          <>
            {sentence(run.outcome)} {task}
          </>
        )}
      </div>
      {run.error && <div>{run.error}</div>}
    </>
  );
}

/** A time with its own offset, which is that of the schedule's time zone. */
function Time({ at }: { at: string }) {
  const offset = /[+-]\d\d:\d\d/.exec(at.slice(19))?.[0] ?? "UTC";
  return <time dateTime={at}>{`${at.slice(0, 19).replace("T", " ")} ${offset}`}</time>;
}
