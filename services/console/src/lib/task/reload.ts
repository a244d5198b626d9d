// Hooks that read a value again when something that it depends on changes.

import { useEffect, useRef } from "preact/hooks";
import { type Live, useLive } from "../live";

const RETRY_MS = 1500;

/** Calls `reload` when an input changes, but not on the first render. */
export function useReload(reload: () => void, inputs: unknown[]): void {
  const isMounted = useRef(false);
  useEffect(() => {
    if (isMounted.current) reload();
    isMounted.current = true;
  }, inputs);
}

/** Reads until it succeeds, and again when an input changes. Only a new `key` discards the value. */
export function useRead<T>(key: string, read: () => Promise<T>, inputs: unknown[] = []): Live<T> {
  const live = useLive(key, read, RETRY_MS, () => undefined);
  useReload(live.reload, inputs);
  return live;
}
