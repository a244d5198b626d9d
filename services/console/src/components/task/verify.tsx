// Controls to verify and repair a task's history.

import { useState } from "preact/hooks";
import { client, type Schemas, unwrap } from "../../lib/api";
import { Failure, useChange } from "../parts";

type Report = Schemas["VerifyReport"];

export function Verify({ id, onRepaired }: { id: string; onRepaired: () => void }) {
  const [report, setReport] = useState<Report>();
  const { busy, error, run } = useChange();
  const params = { path: { id } };
  const check = async () => {
    setReport(await unwrap(client.GET("/v1/tasks/{id}/verify", { params })));
  };
  const repair = async () => {
    const done = await unwrap(client.POST("/v1/tasks/{id}/repair", { params }));
    setReport(done.verified);
    onRepaired();
  };
  return (
    <div class="verify">
      <button type="button" disabled={busy} onClick={() => run(check)}>
        Verify
      </button>{" "}
      {report && <span role="status">{textOf(report)}</span>}{" "}
      {report?.faults?.some((fault) => fault.repairable) && (
        <button type="button" disabled={busy} onClick={() => run(repair)}>
          Repair
        </button>
      )}
      <Failure error={error} />
    </div>
  );
}

function textOf({ ok, events, faults = [] }: Report): string {
  if (ok) return `Verified ${events} events. The stored records match the history.`;
  return faults
    .map(({ sequence, record, message }) => {
      const place = [sequence && `event ${sequence}`, record && `record ${record}`];
      return `${place.filter(Boolean).join(", ")}: ${message}`;
    })
    .join("; ");
}
