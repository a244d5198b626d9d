// The queues and the online workers.

import { Limits } from "../components/limits";
import { Failure, Table, useTitle } from "../components/parts";
import { Queues } from "../components/queues";
import { client, unwrap } from "../lib/api";
import { useLive } from "../lib/live";

const COLUMNS = ["Worker", "Host", "PID", "Load", "Queues", "Handlers", "Principal"];

export function Workers() {
  useTitle("Queues and workers");
  const { value, error } = useLive("workers", () => unwrap(client.GET("/v1/workers")), 3000);
  const session = useLive("session", () => unwrap(client.GET("/v1/session")), 60_000);
  const isAdmin = session.value?.roles.includes("admin") ?? false;
  return (
    <>
      <h1>Queues and workers</h1>
      <Queues isAdmin={isAdmin} />
      {isAdmin && <Limits />}
      <h2>Workers</h2>
      <Failure error={error} />
      {value?.workers.length === 0 && (
        <p class="empty">
          No workers are online. Start one: <code>standfast worker --queue default</code>
        </p>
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
              <td>
                {worker.concurrency ? `${worker.running ?? 0} of ${worker.concurrency}` : "unknown"}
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
    </>
  );
}
