// The concurrency and rate limits that are in use or overridden.

import { client, type Schemas, unwrap } from "../lib/api";
import { useLive } from "../lib/live";
import { span } from "../lib/text";
import { Failure, Table } from "./parts";

const COLUMNS = ["Key", "Kind", "Limit", "Used", "Waiting", "Held by"];
/** Keys can be per customer. The API returns those with the most waiting steps first. */
const ROWS_MAX = 50;
const HOLDERS_MAX = 3;

export function Limits() {
  const { value, error } = useLive("limits", () => unwrap(client.GET("/v1/limits")), 3000);
  const shown = value?.limits.slice(0, ROWS_MAX) ?? [];
  return (
    <>
      <h2>Limits</h2>
      <Failure error={error} />
      {value?.total === 0 && <p class="empty surface">No concurrency or rate limits are in use.</p>}
      {shown.length > 0 && (
        <Table label="Limits" columns={COLUMNS}>
          {shown.map((limit) => (
            <Row key={`${limit.kind}:${limit.key}`} limit={limit} />
          ))}
        </Table>
      )}
      {value && value.total > shown.length && (
        <p class="quiet">
          Showing the {shown.length} of {value.total} limits with the most waiting steps.
        </p>
      )}
    </>
  );
}

function Row({ limit }: { limit: Schemas["LimitList"]["limits"][number] }) {
  const { backoff_until: until, holders } = limit;
  return (
    <tr>
      <th scope="row">{limit.key}</th>
      <td>{limit.kind}</td>
      <td>
        {limit.allows}
        {limit.overridden && " (overridden)"}
        {until && <div>Backing off for {span(Date.parse(until) - Date.now())}</div>}
      </td>
      <td>{limit.used}</td>
      <td>{limit.waiting}</td>
      <td>
        {holders.slice(0, HOLDERS_MAX).map((holder) => {
          const [task, step = ""] = holder.split("/");
          return (
            <div key={holder}>
              <a href={`/tasks/${task}?step=${encodeURIComponent(step)}`}>
                <code>{holder}</code>
              </a>
            </div>
          );
        })}
        {holders.length > HOLDERS_MAX && `and ${limit.used - HOLDERS_MAX} more`}
      </td>
    </tr>
  );
}
