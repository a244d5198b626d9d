// Each queue's backlog, workers and throughput over the last hour.

import { pauseQueue, resumeQueue } from "../lib/actions";
import { client, type Schemas, unwrap } from "../lib/api";
import { useLive } from "../lib/live";
import { plural, span } from "../lib/text";
import { ActionButton, Failure, State } from "./parts";

type Minute = Schemas["QueueMinute"];

const MINUTE_MS = 60_000;
const MINUTES = 60;
const HEIGHT = 24;

export function Queues({ isAdmin }: { isAdmin: boolean }) {
  const { value, error, reload } = useLive("queues", () => unwrap(client.GET("/v1/queues")), 3000);
  return (
    <>
      <h2>Queues</h2>
      <Failure error={error} />
      {value?.queues.length === 0 && <p class="empty surface">No queues have been used yet.</p>}
      <ol class="queue-list">
        {value?.queues.map((queue) => (
          <li key={queue.queue} class="surface">
            <div class="queue-name">
              <h3>{queue.queue}</h3>
              {queue.paused && <State name="paused" />}
              {isAdmin && (
                <ActionButton
                  action={(queue.paused ? resumeQueue : pauseQueue)(queue.queue)}
                  onDone={reload}
                />
              )}
            </div>
            <Figures queue={queue} />
            <Plot
              kind="ended"
              minutes={queue.minutes}
              count={({ succeeded, failed }) => succeeded + failed}
            />
            <Plot kind="failed" minutes={queue.minutes} count={({ failed }) => failed} />
          </li>
        ))}
      </ol>
    </>
  );
}

function Figures({ queue }: { queue: Schemas["QueueView"] }) {
  const { ready, workers, oldest_ready_ms: oldest, throttled, max_depth } = queue;
  const figures = [
    ["Ready", ready.toLocaleString("en") + (max_depth != null ? ` of ${max_depth}` : "")],
    ["Longest wait", oldest != null ? span(oldest) : "–"],
    ["Throttled", (throttled ?? 0).toLocaleString("en")],
    ["Workers", workers > 0 ? workers : <span class={ready > 0 ? "failure" : ""}>None</span>],
  ] as const;
  return (
    <dl>
      {figures.map(([name, figure]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{figure}</dd>
        </div>
      ))}
    </dl>
  );
}

interface PlotProps {
  kind: "ended" | "failed";
  minutes: Minute[];
  count: (minute: Minute) => number;
}

/** A bar for each minute of the last hour, the present one on the right. */
function Plot({ kind, minutes, count }: PlotProps) {
  const now = Math.floor(Date.now() / MINUTE_MS);
  const counts = minutes.map(count);
  const most = Math.max(0, ...counts);
  const total = counts.reduce((sum, one) => sum + one, 0);
  return (
    <figure class={kind}>
      <svg viewBox={`0 0 ${MINUTES} ${HEIGHT}`} preserveAspectRatio="none" aria-hidden="true">
        {minutes.map(({ at }, place) => {
          const height = ((counts[place] ?? 0) / Math.max(most, 1)) * HEIGHT;
          const x = MINUTES - 1 - (now - Math.floor(Date.parse(at) / MINUTE_MS));
          return <rect key={at} x={x} y={HEIGHT - height} width={0.8} height={height} />;
        })}
      </svg>
      <figcaption>
        {plural(total, "attempt")} {kind} in the last hour{most > 0 && `, peak ${most}/min`}
      </figcaption>
    </figure>
  );
}
