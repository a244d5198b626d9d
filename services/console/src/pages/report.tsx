// What tasks have come to, by kind, over a chosen time.

import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { useLocation } from "preact-iso";
import { Failure, useTitle } from "../components/parts";
import { answerOf, client, type Schemas } from "../lib/api";
import { dollars, span } from "../lib/text";

type Kind = Schemas["KindReport"];

/** Below `/tasks`, where the server has a page for every name. */
export const REPORT = "/tasks/report";

const DAY_MS = 24 * 60 * 60 * 1000;
/** Unless another time is chosen. */
const DAYS = 30;
const COLUMNS = [
  "Kind",
  "Completed",
  "Failed",
  "Stopped",
  "Open",
  "Cost",
  "Per completed task",
  "Work lost",
  "Waited for people",
];

export function Report() {
  useTitle("Report");
  const { query, route } = useLocation();
  const from = query.from ?? day(Date.now() - DAYS * DAY_MS);
  const to = query.to ?? "";
  const { kinds, isWhole, error } = useReport(from, to);
  const choose = (choice: object) => {
    route(`${REPORT}?${new URLSearchParams({ from, to, ...choice })}`, true);
  };
  const all = [...kinds.values()].sort((one, other) => one.kind.localeCompare(other.kind));
  return (
    <>
      <h1>Report</h1>
      <div class="filters dates">
        <label>
          Submitted from (UTC)
          <input
            type="date"
            value={from}
            onChange={(event) => choose({ from: event.currentTarget.value })}
          />
        </label>
        <label>
          Submitted until (UTC)
          <input
            type="date"
            value={to}
            onChange={(event) => choose({ to: event.currentTarget.value })}
          />
        </label>
      </div>
      <Failure error={error} />
      {isWhole && all.length === 0 && <p class="empty">No task was submitted in this time.</p>}
      {all.length > 0 && (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls needs the keyboard
        <section class="scroll" aria-label="Tasks by kind" aria-busy={!isWhole} tabIndex={0}>
          <table class="report">
            <thead>
              <tr>
                {COLUMNS.map((name) => (
                  <th key={name}>{name}</th>
                ))}
              </tr>
            </thead>
            <tbody>
              {all.map((kind) => (
                <Row key={kind.kind} sum={kind}>
                  <a href={`/?kind=${encodeURIComponent(kind.kind)}`}>{kind.kind}</a>
                </Row>
              ))}
            </tbody>
            {all.length > 1 && (
              <tfoot>
                <Row sum={all.reduce(add)}>All</Row>
              </tfoot>
            )}
          </table>
        </section>
      )}
      {!isWhole && !error && <p class="quiet">Still adding up, the newest tasks first …</p>}
    </>
  );
}

function Row({ sum, children }: { sum: Kind; children: ComponentChildren }) {
  const { completed, attempts, cost_usd_micros: cost } = sum;
  const lost = Math.round((sum.attempts_lost / attempts) * 100);
  return (
    <tr>
      <th scope="row">{children}</th>
      {[completed, sum.failed, sum.cancelled, sum.open].map((count, at) => (
        <td key={COLUMNS[at + 1]}>{count.toLocaleString("en")}</td>
      ))}
      <td>{dollars(cost)}</td>
      <td>{completed > 0 ? dollars(cost / completed) : "–"}</td>
      <td title={`${sum.attempts_lost} of ${attempts} attempts failed or were given back`}>
        {attempts > 0 ? `${lost} %` : "–"}
      </td>
      <td>{span(sum.waited_for_people_ms)}</td>
    </tr>
  );
}

interface Found {
  kinds: Map<string, Kind>;
  isWhole: boolean;
  error?: Error;
}

/** Reads the parts of a report, and gives what they come to so far. */
function useReport(from: string, to: string): Found {
  const [found, setFound] = useState<Found>({ kinds: new Map(), isWhole: false });
  useEffect(() => {
    const over = new AbortController();
    const kinds = new Map<string, Kind>();
    setFound({ kinds, isWhole: false });
    const read = async () => {
      const filter = {
        ...(from && { created_after: `${from}T00:00:00Z` }),
        ...(to && { created_before: `${day(Date.parse(to) + DAY_MS)}T00:00:00Z` }),
      };
      let cursor: string | null | undefined;
      do {
        const params = { query: { ...filter, ...(cursor && { cursor }) } };
        const part = await answerOf(client.GET("/v1/report", { params, signal: over.signal }));
        if (over.signal.aborted) return;
        for (const kind of part.kinds) {
          const sum = kinds.get(kind.kind);
          kinds.set(kind.kind, sum ? add(sum, kind) : kind);
        }
        cursor = part.next_cursor;
        setFound({ kinds, isWhole: !cursor });
      } while (cursor);
    };
    read().catch((error) => {
      if (!over.signal.aborted) setFound({ kinds, isWhole: false, error });
    });
    return () => over.abort();
  }, [from, to]);
  return found;
}

function add(one: Kind, other: Kind): Kind {
  const sum = { ...one };
  for (const [name, value] of Object.entries(other)) {
    if (typeof value === "number") sum[name as "open"] += value;
  }
  return sum;
}

function day(ms: number): string {
  return new Date(ms).toISOString().slice(0, 10);
}
