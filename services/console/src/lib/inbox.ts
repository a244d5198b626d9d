// The holds that the signed-in user can answer.

import { client, type Entries, entriesOf, type Schemas, unwrap } from "./api";
import { type Live, useUpdated } from "./live";

export type InboxItem = Schemas["InboxItem"];

interface InboxFilter {
  waiting?: string;
  text?: string;
}

const PAGE_MAX = 200;

/** Reads about `enough` items, and again when a task gains or loses a hold. */
export function useInbox(filter: InboxFilter, enough: number): Live<Entries<InboxItem>> {
  const read = () =>
    entriesOf<InboxItem>(enough, async (cursor) => {
      const query = { ...filter, limit: Math.min(enough, PAGE_MAX), ...cursor };
      const page = await unwrap(client.GET("/v1/inbox", { params: { query } }));
      return { entries: page.items, next: page.next_cursor };
    });
  return useUpdated(JSON.stringify(filter), read, {
    affectedBy: ({ id, has_holds }, { entries }) =>
      has_holds === true || entries.some(({ task }) => task === id),
  });
}
