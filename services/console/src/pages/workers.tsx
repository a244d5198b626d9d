// The queues and the online workers.

import { Failure, useTitle } from "../components/parts";
import { Queues } from "../components/queues";
import { client, unwrap } from "../lib/api";
import { useLive } from "../lib/live";

export function Workers() {
  useTitle("Queues and workers");
  const { value, error } = useLive("workers", () => unwrap(client.GET("/v1/workers")), 3000);
  return (
    <>
      <h1>Queues and workers</h1>
      <Queues />
      <h2>Workers</h2>
      <Failure error={error} />
      {value?.workers.length === 0 && (
        <p class="empty">
          No workers are online. Start one: <code>standfast worker --queue default</code>
        </p>
      )}
      {value && value.workers.length > 0 && (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls needs the keyboard
        <section class="scroll" aria-label="Workers" tabIndex={0}>
          <table>
            <thead>
              <tr>
                {["Worker", "Host", "PID", "Load", "Queues", "Handlers", "Principal"].map(
                  (name) => (
                    <th key={name}>{name}</th>
                  ),
                )}
              </tr>
            </thead>
            <tbody>
              {value.workers.map((worker) => (
                <tr key={worker.worker}>
                  <td>
                    <code>{worker.worker}</code>
                  </td>
                  <td>{worker.host}</td>
                  <td>{worker.pid}</td>
                  <td>
                    {worker.concurrency
                      ? `${worker.running ?? 0} of ${worker.concurrency}`
                      : "unknown"}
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
            </tbody>
          </table>
        </section>
      )}
    </>
  );
}
