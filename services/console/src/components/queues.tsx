// The queues: what waits in each, who takes from it, and how its attempts went in the last hour.

import { answerOf, client, type Schemas } from "../lib/api";
import { useLive } from "../lib/live";
import { span } from "../lib/text";
import { Failure } from "./parts";

type Minute = Schemas["QueueMinute"];

const MINUTE_MS = 60_000;
const MINUTES = 60;
const HEIGHT = 24;

export function Queues() {
  const { value, error } = useLive("queues", () => answerOf(client.GET("/v1/queues")), 3000);
  return (
    <>
      <h2>Queues</h2>
      <Failure error={error} />
      {value?.queues.length === 0 && <p class="empty">No step was ever ready to run.</p>}
      <ol class="queues">
        {value?.queues.map((queue) => (
          <li key={queue.queue}>
            <h3>{queue.queue}</h3>
            <p>
              {queue.ready} ready
              {queue.oldest_ready_ms != null && `, the oldest for ${span(queue.oldest_ready_ms)}`}
              <br />
              {queue.workers > 0 ? `workers: ${queue.workers}` : "no worker takes from it"}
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
        {total} attempts {kind} in the last hour, at most {most} in a minute
      </figcaption>
    </figure>
  );
}
