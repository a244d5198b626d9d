// Lists that are polled, because mailboxes can change without any task changing.

import { useState } from "preact/hooks";
import { entriesOf } from "./api";
import { useLive } from "./live";
import { useReload } from "./task/reload";

const PAGE_ENTRIES = 50;
const POLL_MS = 3000;

/** `showMore` is undefined at the end of the list. */
export function usePages<T>(key: string, readPage: Parameters<typeof entriesOf<T>>[1]) {
  const [pages, setPages] = useState(1);
  const read = () => entriesOf(pages * PAGE_ENTRIES, readPage, pages);
  const { value, error, reload } = useLive(key, read, POLL_MS);
  useReload(reload, [pages]);
  const showMore = value?.more ? () => setPages(pages + 1) : undefined;
  return { entries: value?.entries, error, showMore };
}
