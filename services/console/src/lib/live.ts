// Values that are read again and again, and calls that wait for news, while somebody looks.

import { useCallback, useEffect, useRef, useState } from "preact/hooks";

/** How soon a call that waits is made again while the api is away. */
const RETRY_MS = 3000;

export interface Live<T> {
  value?: T;
  error?: Error;
  /** Reads now, for instance after a change. */
  reload: () => void;
}

interface Found<T> {
  key: string;
  value?: T;
  error?: Error;
}

/**
 * Reads a value, and again after `pauseMs`. `pauseAfter` can choose another pause for a value; without
 * one, only `reload` reads again. A hidden page does not ask. The last value stays while a later read
 * fails. `key` names what is read: another key starts anew. Another `pauseMs` reads at once.
 */
export function useLive<T>(
  key: string,
  read: () => Promise<T>,
  pauseMs: number,
  pauseAfter: (value: T) => number | undefined = () => pauseMs,
): Live<T> {
  const [found, setFound] = useState<Found<T>>({ key });
  const current = useRef<Alarm>(undefined);
  // The latest functions, so that a new render does not start the loop again.
  const latest = useRef({ read, pauseAfter });
  latest.current = { read, pauseAfter };

  useEffect(() => {
    let over = false;
    const alarm = new Alarm();
    current.current = alarm;
    const loop = async () => {
      while (!over) {
        let next: Found<T>;
        try {
          next = { key, value: await latest.current.read() };
        } catch (error) {
          next = { key, error: error instanceof Error ? error : new Error(String(error)) };
        }
        if (over) return;
        setFound((last) => (next.error && last.key === key ? { ...last, ...next } : next));
        const { value } = next;
        await alarm.wait(value === undefined ? pauseMs : latest.current.pauseAfter(value));
        await untilVisible();
      }
    };
    void loop();
    return () => {
      over = true;
      alarm.ring();
    };
  }, [key, pauseMs]);

  const reload = useCallback(() => current.current?.ring(), []);
  const { value, error } = found.key === key ? found : {};
  return { ...(value !== undefined && { value }), ...(error && { error }), reload };
}

/** Ends a wait early. Rung before the wait, it ends that at once: nothing that was told is missed. */
class Alarm {
  private rung = false;
  private wake = () => {};

  ring(): void {
    this.rung = true;
    this.wake();
  }

  /** Waits for a time, or without one until it rings. */
  async wait(ms: number | undefined): Promise<void> {
    if (!this.rung) {
      await new Promise<void>((resolve) => {
        const timer = ms === undefined ? undefined : setTimeout(resolve, ms);
        this.wake = () => {
          clearTimeout(timer);
          resolve();
        };
      });
    }
    this.rung = false;
  }
}

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

async function untilVisible(): Promise<void> {
  while (document.hidden) {
    await new Promise((resolve) =>
      document.addEventListener("visibilitychange", resolve, { once: true }),
    );
  }
}

/**
 * Makes a call that waits for news, again and again until it gives false. The api holds only so many
 * of them: a hidden page breaks its own off, and makes it again when it is seen.
 */
export async function follow(
  over: AbortSignal,
  call: (signal: AbortSignal) => Promise<boolean>,
  onError: (error: Error | undefined) => void,
): Promise<void> {
  while (!over.aborted) {
    await untilVisible();
    const hidden = new AbortController();
    const look = () => document.hidden && hidden.abort();
    document.addEventListener("visibilitychange", look);
    const signal = AbortSignal.any([over, hidden.signal]);
    try {
      const more = await call(signal);
      if (over.aborted) return;
      onError(undefined);
      if (!more) return;
    } catch (error) {
      if (signal.aborted) continue;
      onError(error as Error);
      await sleep(RETRY_MS);
    } finally {
      document.removeEventListener("visibilitychange", look);
    }
  }
}
