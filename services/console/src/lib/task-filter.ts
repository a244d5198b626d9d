// The filters of the task list, and their conversion to API parameters.

import type { Schemas } from "./api";

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const NAMES = ["state", "text", "kind", "owner", "label", "waiting", "created", "from", "to"];

/** The relative date ranges, by their value in the URL. */
export const PERIODS: Record<string, { label: string; ms: number }> = {
  "1h": { label: "Last hour", ms: HOUR_MS },
  "24h": { label: "Last 24 hours", ms: DAY_MS },
  "7d": { label: "Last 7 days", ms: 7 * DAY_MS },
  "30d": { label: "Last 30 days", ms: 30 * DAY_MS },
};

/** The reasons of holds that need an answer. */
export const ANSWERABLE_REASONS = [
  "approval",
  "input",
  "failures",
  "worker_died",
  "store",
  "cancelled_call",
  "uncertain_effect",
  "effect_changed",
  "once_wait",
  "once_conflict",
  "replay_mismatch",
  "undo_failed",
  "lease",
  "limit",
  "lease_expired",
  "lease_data",
  "stale_data",
  "verification",
  "taken",
  "paused",
];

/** The filters in the URL. Empty ones are absent. */
export type ListFilter = Record<string, string>;

export function filterOf(query: Record<string, string>): ListFilter {
  return Object.fromEntries(NAMES.flatMap((name) => (query[name] ? [[name, query[name]]] : [])));
}

/** Returns the query parameters of the task list. */
export function queryOf({ label, created, from, to, ...rest }: ListFilter) {
  const period = PERIODS[created ?? ""];
  const after = period ? new Date(Date.now() - period.ms).toISOString() : from && midnight(from, 0);
  return {
    ...rest,
    ...(label && { label: [label] }),
    ...(after && { created_after: after }),
    ...(to && { created_before: midnight(to, 1) }),
  };
}

/** Returns the filter of a bulk operation, which supports no text search and needs a condition. */
export function bulkFilterOf(filter: ListFilter): Schemas["StopFilter"] | undefined {
  const { label, ...query } = queryOf(filter);
  if (filter.text || (!label && Object.keys(query).length === 0)) return undefined;
  const [name = "", value = ""] = label?.[0]?.split(/=(.*)/s) ?? [];
  return { ...query, ...(label && { labels: { [name]: value } }) };
}

/** Returns the local midnight `days` after a date. The API rejects an invalid date. */
function midnight(date: string, days: number): string {
  const time = new Date(`${date}T00:00`);
  time.setDate(time.getDate() + days);
  return Number.isNaN(time.getTime()) ? date : time.toISOString();
}
