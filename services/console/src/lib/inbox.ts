// The holds that the signed-in user can answer.

import { useRef, useState } from "preact/hooks";
import { client, type Entries, entriesOf, type Schemas, unwrap } from "./api";
import { isIdle } from "./holds";
import { type Live, useUpdated } from "./live";
import { compare, useDismissed } from "./shown-holds";

export type InboxItem = Schemas["InboxItem"];
/** The oldest of some identical holds. The count is 0 for a hold that has ended. */
export type InboxGroup = InboxItem & { count: number };

export interface InboxFilter {
  waiting?: string;
  text?: string;
}

const PAGE_MAX = 200;

/** Reads about `enough` items, oldest first. */
export function readInbox(filter: InboxFilter, enough: number): Promise<Entries<InboxItem>> {
  return entriesOf<InboxItem>(enough, async (cursor) => {
    const query = { ...filter, limit: Math.min(enough, PAGE_MAX), ...cursor };
    const page = await unwrap(client.GET("/v1/inbox", { params: { query } }));
    return { entries: page.items, next: page.next_cursor };
  });
}

/** Approvals are read separately, so that a flood of older holds cannot hide them. */
async function readApprovalsFirst(filter: InboxFilter, enough: number) {
  if (filter.waiting) return readInbox(filter, enough);
  const [approvals, all] = await Promise.all([
    readInbox({ ...filter, waiting: "approval" }, enough),
    readInbox(filter, enough),
  ]);
  const others = all.entries.filter(({ hold }) => hold.reason !== "approval");
  others.sort((one, other) => Number(isIdle(one.hold)) - Number(isIdle(other.hold)));
  return { ...all, entries: [...approvals.entries, ...others] };
}

/** Reads about `enough` items, and again when a task gains or loses a hold. */
export function useInbox(filter: InboxFilter, enough: number): Live<Entries<InboxItem>> {
  return useUpdated(JSON.stringify(filter), () => readApprovalsFirst(filter, enough), {
    affectedBy: ({ id, has_holds }, { entries }) =>
      has_holds === true || entries.some(({ task }) => task === id),
  });
}

/** Is equal for identical holds. A request or a side effect is always decided on its own. */
export function groupKey({ task, kind, hold, question }: InboxItem): string {
  const subject = question || hold.effect ? task : (hold.call ?? hold.message.replaceAll(task, ""));
  return JSON.stringify([kind, hold.step, hold.reason, subject]);
}

export function grouped(items: InboxItem[]): InboxGroup[] {
  const groups = new Map<string, InboxGroup>();
  for (const item of items) {
    const key = groupKey(item);
    const first = groups.get(key) ?? { ...item, count: 0 };
    groups.set(key, { ...first, count: first.count + 1 });
  }
  return [...groups.values()];
}

/** Identifies an item in the URL. A task can have several holds of its own. */
export function idOf({ task, hold }: InboxItem): string {
  return hold.step ? `${task}/${hold.step}` : `${task}:${hold.reason}`;
}

interface Selected {
  requested: string | undefined;
  item: InboxItem | undefined;
  at: number;
}

/**
 * Returns the rows and the selected item, which starts as the requested or first one. Only the user
 * changes the selection: an item that has ended keeps its row and its card until it is dismissed.
 */
export function useSelection(entries: InboxItem[], requested: string | undefined) {
  const last = useRef<Selected>({ requested, item: undefined, at: 0 });
  const [, setReviewed] = useState<InboxItem>();
  const { isDismissed, dismiss } = useDismissed();
  const { item: earlier } = last.current;
  const isKept = earlier && (requested === last.current.requested || requested === idOf(earlier));
  const item = isKept ? earlier : entries.find((it) => !requested || idOf(it) === requested);
  const compared = item && compare(item, entries, idOf);
  const shown = compared && (compared.successor || !isDismissed(compared)) ? compared : undefined;
  const live = shown?.hasEnded ? shown.successor : shown?.item;
  const rows = grouped(entries);
  // Without a selected row, this is the index of the next one.
  const at = live
    ? rows.findIndex((row) => groupKey(row) === groupKey(live))
    : Math.min(last.current.at, rows.length);
  if (shown && !live) rows.splice(at, 0, { ...shown.item, count: 0 });
  last.current = { requested, item: compared?.item, at };
  const review = (successor: InboxItem) => {
    last.current.item = successor;
    setReviewed(successor);
  };
  return { rows, at, shown, wasFound: item !== undefined, dismiss, review };
}
