// The server's stream of task updates.
//
// Browsers allow six HTTP/1.1 connections per host, across all tabs. So one visible tab holds the
// stream and forwards it to the others, and hidden tabs hold nothing.

import type { Schemas } from "./api";
import { withBase } from "./base";

/** Changed tasks, or `resync` if any task may have changed. */
export type Update = Schemas["TaskUpdates"] | "resync";

const PATH = withBase("/v1/updates/stream");
/** The delay before reconnecting. Each failure causes a resync, so pages then poll at this rate. */
const RECONNECT_MS = 3000;
/** The server sends `resync` on connecting and every 30 s. A longer silence is a failure. */
const FIRST_MESSAGE_MS = 10_000;
const SILENCE_MS = 45_000;

const listeners = new Set<(update: Update) => void>();
let active: AbortController | undefined;

/** Subscribes to updates. Returns a function that unsubscribes. */
export function onUpdate(listener: (update: Update) => void): () => void {
  listeners.add(listener);
  document.addEventListener("visibilitychange", onVisibilityChange);
  startOrStop();
  return () => {
    listeners.delete(listener);
    startOrStop();
  };
}

function emit(update: Update): void {
  for (const listener of listeners) listener(update);
}

function onVisibilityChange(): void {
  startOrStop();
  if (!document.hidden) emit("resync");
}

function startOrStop(): void {
  if (listeners.size === 0 || document.hidden) {
    active?.abort();
    active = undefined;
  } else if (!active) {
    active = new AbortController();
    share(active.signal);
  }
}

function share(signal: AbortSignal): void {
  // Locks require HTTPS or a loopback host. Without them, each visible tab has its own stream.
  if (!navigator.locks) {
    void receive(signal, emit);
    return;
  }
  const tabs = new BroadcastChannel(PATH);
  tabs.onmessage = ({ data }) => emit(data);
  signal.addEventListener("abort", () => tabs.close());
  const forward = (update: Update) => {
    tabs.postMessage(update);
    emit(update);
  };
  navigator.locks
    .request(PATH, { signal }, () => receive(signal, forward))
    .catch(() => receive(signal, emit));
}

/** Keeps a stream open until the signal aborts. */
async function receive(signal: AbortSignal, deliver: (update: Update) => void): Promise<void> {
  while (!signal.aborted) {
    await connect(signal, deliver);
    if (signal.aborted) return;
    // The reads that follow report the cause, such as an outage or an expired session.
    deliver("resync");
    const over = AbortSignal.any([signal, AbortSignal.timeout(RECONNECT_MS)]);
    if (!over.aborted) await new Promise((resolve) => over.addEventListener("abort", resolve));
  }
}

/** Resolves when the connection has ended. */
function connect(signal: AbortSignal, deliver: (update: Update) => void): Promise<void> {
  return new Promise((resolve) => {
    const source = new EventSource(PATH);
    const close = () => {
      source.close();
      clearTimeout(watchdog);
      signal.removeEventListener("abort", close);
      resolve();
    };
    let watchdog = setTimeout(close, FIRST_MESSAGE_MS);
    const accept = (update: Update) => {
      clearTimeout(watchdog);
      watchdog = setTimeout(close, SILENCE_MS);
      deliver(update);
    };
    source.addEventListener("tasks", ({ data }) => accept(JSON.parse(data)));
    source.addEventListener("resync", () => accept("resync"));
    source.addEventListener("error", close);
    signal.addEventListener("abort", close);
  });
}
