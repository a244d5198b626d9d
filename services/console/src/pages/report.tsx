// Task outcomes and costs by kind, for a date range.

import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { useLocation } from "preact-iso";
import { DateFilter, EmptyState, Loading, PageHeading } from "../components/page";
import { Failure, useTitle } from "../components/parts";
import { client, type Schemas, unwrap } from "../lib/api";
import { dollars, span } from "../lib/text";

const DAY_MS = 24 * 60 * 60 * 1000;
/** The default date range. */
const DAYS = 30;
const COLUMNS = [
  "Kind",
  "Completed",
  "Failed",
  "Cancelled",
  "Unfinished",
  "Cost",
  "Cost per completed task",
  "Wasted attempts",
  "Human wait",
];

export function Report() {
  useTitle("Report");
  const { query, route } = useLocation();
  const from = query.from ?? day(Date.now() - DAYS * DAY_MS);
  const to = query.to ?? "";
  const { report, error } = useReport(from, to);
  const choose = (choice: object) => {
    route(`/tasks/report?${new URLSearchParams({ from, to, ...choice })}`, true);
  };
  return (
    <>
      <PageHeading title="Report" summary="Outcomes and costs by task kind. Dates are in UTC.">
        <div class="filter-bar">
          <DateFilter label="Submitted from" value={from} onValue={(from) => choose({ from })} />
          <DateFilter label="Submitted until" value={to} onValue={(to) => choose({ to })} />
        </div>
      </PageHeading>
      <Failure error={error} />
      {report?.kinds.length === 0 && (
        <EmptyState glyph="report" title="No tasks were submitted in this period." />
      )}
      {report && report.kinds.length > 0 && <Totals total={report.total} />}
      {report && report.kinds.length > 0 && (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls needs the keyboard
        <section class="scroll" aria-label="Tasks by kind" tabIndex={0}>
          <table class="report-table">
            <thead>
              <tr>
                {COLUMNS.map((name) => (
                  <th key={name}>{name}</th>
                ))}
              </tr>
            </thead>
            <tbody>
              {report.kinds.map((kind) => (
                <Row key={kind.kind} sum={kind}>
                  <a href={`/?kind=${encodeURIComponent(kind.kind)}`}>{kind.kind}</a>
                </Row>
              ))}
            </tbody>
            {report.kinds.length > 1 && (
              <tfoot>
                <Row sum={report.total}>Total</Row>
              </tfoot>
            )}
          </table>
        </section>
      )}
      {!report && !error && <Loading />}
    </>
  );
}

function Totals({ total }: { total: Schemas["ReportRow"] }) {
  const { completed, cost_per_completed_usd_micros: unitCost } = total;
  const finished = completed + total.failed + total.cancelled;
  const figures = [
    ["Tasks", (finished + total.open).toLocaleString("en")],
    ["Completion rate", finished > 0 ? `${Math.floor((completed * 100) / finished)}%` : "–"],
    ["Total cost", dollars(total.cost_usd_micros)],
    ["Cost per completed task", unitCost != null ? dollars(unitCost) : "–"],
  ];
  return (
    <dl class="key-figures">
      {figures.map(([name, figure]) => (
        <div key={name} class="surface">
          <dt>{name}</dt>
          <dd>{figure}</dd>
        </div>
      ))}
    </dl>
  );
}

function Row({ sum, children }: { sum: Schemas["ReportRow"]; children: ComponentChildren }) {
  const { completed, attempts, cost_usd_micros: cost } = sum;
  const { cost_per_completed_usd_micros: unitCost, attempts_lost_percent: lost } = sum;
  return (
    <tr>
      <th scope="row">{children}</th>
      {[completed, sum.failed, sum.cancelled, sum.open].map((count, at) => (
        <td key={COLUMNS[at + 1]} class={count === 0 ? "quiet" : ""}>
          {count.toLocaleString("en")}
        </td>
      ))}
      <td>{dollars(cost)}</td>
      <td>{unitCost != null ? dollars(unitCost) : "–"}</td>
      <td title={`${sum.attempts_lost} of ${attempts} attempts failed or were handed back`}>
        {lost != null ? `${lost}%` : "–"}
      </td>
      <td>{sum.waited_for_people_ms > 0 ? span(sum.waited_for_people_ms) : "–"}</td>
    </tr>
  );
}

interface ReportState {
  report?: Schemas["ReportTotals"];
  error?: Error;
}

/** Fetches the report, aborting the previous request when the range changes. */
function useReport(from: string, to: string): ReportState {
  const [state, setState] = useState<ReportState>({});
  useEffect(() => {
    const controller = new AbortController();
    const { signal } = controller;
    const load = async () => {
      const query = {
        ...(from && { created_after: `${from}T00:00:00Z` }),
        ...(to && { created_before: `${day(Date.parse(to) + DAY_MS)}T00:00:00Z` }),
      };
      return unwrap(client.GET("/v1/report/totals", { params: { query }, signal }));
    };
    setState({});
    load().then(
      (report) => signal.aborted || setState({ report }),
      (error) => signal.aborted || setState({ error }),
    );
    return () => controller.abort();
  }, [from, to]);
  return state;
}

function day(ms: number): string {
  return new Date(ms).toISOString().slice(0, 10);
}
