// Hooks that keep values current, and pause while the page is hidden.

import { useCallback, useEffect, useRef, useState } from "preact/hooks";
import type { Schemas } from "./api";
import { onUpdate } from "./updates";

/** The retry delay while the API is unavailable. */
const RETRY_MS = 3000;
/** A view waits this many times as long as its last read took, which bounds its load on the API. */
const IDLE_PER_READ = 4;
const IDLE_MAX_MS = 15_000;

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
 * Polls `read` every `pauseMs`, keeping the last value if a read fails. `pauseAfter` can override
 * the interval, or return undefined to wait for `reload`. Changing `key` discards the value, and
 * changing `pauseMs` reloads it.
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

interface UpdatedOptions<T> {
  /** Selects the changed tasks that affect the value. Defaults to all. */
  affectedBy?: (task: Schemas["TaskUpdate"], value: T) => boolean;
  /** The minimum time between a read and the next one that an update causes. */
  gapMs?: number;
}

/**
 * Reads a value, and again whenever the server reports a change to a task. Changing `key` discards
 * the value. Updates are coalesced, and slow reads are repeated less often.
 */
export function useUpdated<T>(
  key: string,
  read: () => Promise<T>,
  { affectedBy = () => true, gapMs = 1000 }: UpdatedOptions<T> = {},
): Live<T> {
  const latest = useRef<{ value?: T; affectedBy: typeof affectedBy; idleUntil: number }>({
    affectedBy,
    idleUntil: 0,
  });
  const timedRead = async () => {
    const start = performance.now();
    delete latest.current.value;
    const value = await read();
    const end = performance.now();
    const idleMs = Math.min(Math.max(gapMs, (end - start) * IDLE_PER_READ), IDLE_MAX_MS);
    Object.assign(latest.current, { value, idleUntil: end + idleMs });
    return value;
  };
  latest.current.affectedBy = affectedBy;
  const live = useLive(key, timedRead, RETRY_MS, () => undefined);
  const { reload } = live;

  useEffect(() => {
    let timer: ReturnType<typeof setTimeout> | undefined;
    const reloadWhenDue = () => {
      const { value, idleUntil } = latest.current;
      // During a read, the next one is not scheduled yet.
      const waitMs = value === undefined ? gapMs : idleUntil - performance.now();
      timer = waitMs > 0 ? setTimeout(reloadWhenDue, waitMs) : undefined;
      if (timer === undefined) reload();
    };
    const unsubscribe = onUpdate((update) => {
      const { value, affectedBy } = latest.current;
      const isAffected =
        update === "resync" ||
        value === undefined ||
        update.tasks.some((task) => affectedBy(task, value));
      if (isAffected && timer === undefined) reloadWhenDue();
    });
    return () => {
      unsubscribe();
      clearTimeout(timer);
    };
  }, [reload, gapMs]);
  return live;
}

/** Returns the current time, and renders again every `intervalMs`. */
export function useNow(intervalMs: number): number {
  const [, setTick] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => document.hidden || setTick(Date.now()), intervalMs);
    return () => clearInterval(timer);
  }, [intervalMs]);
  return Date.now();
}

/** An interruptible sleep. Ringing before the wait ends it immediately, so no wakeup is lost. */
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
 * Repeats a long poll until it returns false. The API limits concurrent long polls, so the request
 * is aborted while the page is hidden.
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
