// The queues and the online workers. These are gauges, which change without events, so they poll.

import { Builds } from "../components/builds";
import { Limits } from "../components/limits";
import { EmptyState, PageHeading } from "../components/page";
import { Failure, Table, useTitle } from "../components/parts";
import { Queues } from "../components/queues";
import { client, unwrap } from "../lib/api";
import { useLive } from "../lib/live";
import { useSession } from "../lib/session";

const COLUMNS = ["Worker", "Host", "PID", "Build", "Load", "Queues", "Handlers", "Principal"];

export function Workers() {
  useTitle("Queues and workers");
  const { value, error } = useLive("workers", () => unwrap(client.GET("/v1/workers")), 3000);
  const isAdmin = useSession()?.roles.includes("admin") ?? false;
  return (
    <div class="workers-page">
      <PageHeading title="Queues and workers" />
      <Queues isAdmin={isAdmin} />
      <h2>Workers</h2>
      <Failure error={error} />
      {value?.workers.length === 0 && (
        <EmptyState glyph="workers" title="No workers are online">
          Start one with <code>standfast worker --queue default</code>.
        </EmptyState>
      )}
      {value && value.workers.length > 0 && (
        <Table label="Workers" columns={COLUMNS}>
          {value.workers.map((worker) => (
            <tr key={worker.worker}>
              <td>
                <code>{worker.worker}</code>
              </td>
              <td>{worker.host}</td>
              <td>{worker.pid}</td>
              <td>{worker.build}</td>
              <td>
                <Load running={worker.running ?? 0} slots={worker.concurrency} />
              </td>
              <td>
                {worker.queues.join(", ")}
                {worker.unsubscribed?.length
                  ? ` (disconnected from: ${worker.unsubscribed.join(", ")})`
                  : ""}
              </td>
              <td>{worker.handlers.join(", ")}</td>
              <td>{worker.principal}</td>
            </tr>
          ))}
        </Table>
      )}
      <Builds />
      {isAdmin && <Limits />}
    </div>
  );
}

function Load({ running, slots }: { running: number; slots: number | null | undefined }) {
  if (!slots) return <span class="quiet">Unknown</span>;
  return (
    <span class="worker-load">
      <progress value={running} max={slots} aria-hidden="true" />
      {running} of {slots}
    </span>
  );
}
