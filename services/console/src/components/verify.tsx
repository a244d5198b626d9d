// Checking a task's history against its records, and putting right what follows from it.

import { useState } from "preact/hooks";
import { answerOf, client, type Schemas } from "../lib/api";
import { Failure, useChange } from "./parts";

type Report = Schemas["VerifyReport"];

export function Verify({ id, onRepaired }: { id: string; onRepaired: () => void }) {
  const [report, setReport] = useState<Report>();
  const { busy, error, run } = useChange();
  const params = { path: { id } };
  const check = async () => {
    setReport(await answerOf(client.GET("/v1/tasks/{id}/verify", { params })));
  };
  const repair = async () => {
    const done = await answerOf(client.POST("/v1/tasks/{id}/repair", { params }));
    setReport(done.verified);
    onRepaired();
  };
  return (
    <div>
      <button type="button" disabled={busy} onClick={() => run(check)}>
        Check it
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
  if (ok) return `${events} events are whole, and the records follow from them.`;
  return faults
    .map(({ sequence, record, message }) => {
      const place = [sequence && `event ${sequence}`, record && `record ${record}`];
      return `${place.filter(Boolean).join(", ")}: ${message}`;
    })
    .join("; ");
}
