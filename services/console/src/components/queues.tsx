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
      {value?.queues.length === 0 && <p class="empty">No queues have been used yet.</p>}
      <ol class="queues">
        {value?.queues.map((queue) => (
          <li key={queue.queue}>
            <div class="name">
              <h3>{queue.queue}</h3>
              {queue.paused && <State name="paused" />}
              {isAdmin && (
                <ActionButton
                  action={(queue.paused ? resumeQueue : pauseQueue)(queue.queue)}
                  onDone={reload}
                />
              )}
            </div>
            <p>
              {queue.ready} ready
              {queue.oldest_ready_ms != null && `, longest wait ${span(queue.oldest_ready_ms)}`}
              {queue.throttled ? `, ${queue.throttled} throttled` : ""}
              {queue.max_depth != null && `, maximum depth ${queue.max_depth}`}
              <br />
              {queue.workers > 0 ? plural(queue.workers, "worker") : "No workers online"}
            </p>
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
        {plural(total, "attempt")} {kind} in the last hour (peak: {most} per minute)
      </figcaption>
    </figure>
  );
}
