// Reads a stream of server-sent events, and resumes it after an interruption.

import { decode } from "../codec.js";
import { Unreachable } from "../errors.js";
import { checkOptions } from "../options.js";
import type { Call, Http } from "../transport/http.js";
import { backoffMs, isTransient, pause } from "../transport/retry.js";
import type { Schemas } from "../types.js";

/** Added to the response timeout. A connection without a keep-alive comment for longer is dead. */
const KEEP_ALIVE_MS = 15_000;
/** A reader that is further behind is disconnected, and reconnects once it has caught up. */
const BACKLOG_CHARS_MAX = 8 << 20;

export interface StreamOptions {
  /** The `id` of the last event that you have. */
  after?: number | undefined;
  /** Throws the signal's reason when it is aborted. */
  signal?: AbortSignal | undefined;
}

/** An event of a task's stream, in which chunks have the type `T`. */
export type StreamEvent<T = unknown> = {
  /** Pass it as `after` to resume the stream. */
  id: number;
  /** After `continueAsNew`, the task that `id` and `step` belong to. */
  task?: string;
} & (
  | { type: "chunk"; step: string; attempt: number; data: T }
  /** The step runs again. Discard its earlier chunks. */
  | { type: "retry"; step: string; attempt: number }
  /** Some chunks were dropped. */
  | { type: "gap" }
  | { type: "end"; state: Schemas["TaskView"]["state"] }
);

export async function* readStream<T>(
  http: Http,
  patienceMs: number,
  task: string,
  options: StreamOptions,
): AsyncGenerator<StreamEvent<T>> {
  checkOptions(options, ["after", "signal"]);
  const { after, signal } = options;
  if (after !== undefined && !(Number.isSafeInteger(after) && after >= 0)) {
    throw new TypeError("after: expected the integer `id` of an event");
  }
  const call: Call = { method: "GET", path: ["tasks", task, "stream"], query: { after } };
  yield* readEvents<StreamEvent<T>>(
    http,
    patienceMs,
    { call, last: "end", name: `task ${task}` },
    signal,
  );
}

/** Ends after an event of the type `last`. */
export async function* readEvents<Event extends { id: string | number; type: string }>(
  http: Http,
  patienceMs: number,
  { call, last, name }: { call: Call; last: string; name: string },
  signal: AbortSignal | undefined,
): AsyncGenerator<Event> {
  const query = { ...call.query };
  let retries = 0;
  let deadline: number | undefined;
  const onOpen = () => {
    retries = 0;
    deadline = undefined;
  };
  for (;;) {
    try {
      for await (const data of connect(http, { ...call, query }, onOpen, signal)) {
        const event = decode(data) as Event;
        const isLast = event.type === last;
        query.after = event.id;
        yield event;
        if (isLast) return;
      }
      throw new Unreachable(`the stream of ${name} was interrupted`);
    } catch (error) {
      signal?.throwIfAborted();
      const delay = backoffMs(retries++, error);
      deadline ??= performance.now() + patienceMs;
      if (!isTransient(error) || performance.now() + delay > deadline) throw error;
      await pause(delay, signal);
    }
  }
}

/** Yields the data of each event that one connection delivers. */
async function* connect(
  http: Http,
  call: Call,
  onOpen: () => void,
  signal: AbortSignal | undefined,
): AsyncGenerator<string> {
  const closing = new AbortController();
  let backlog: string[] = [];
  let chars = 0;
  let wake = () => {};
  let isOver = false;
  const onEvent = (data: string) => {
    backlog.push(data);
    chars += data.length;
    if (chars > BACKLOG_CHARS_MAX) closing.abort(new Unreachable("the reader is too slow"));
    wake();
  };
  const response = http.once(
    { ...call, waitMs: KEEP_ALIVE_MS, events: { onOpen, onEvent } },
    signal ? AbortSignal.any([signal, closing.signal]) : closing.signal,
  );
  const end = () => {
    isOver = true;
    wake();
  };
  response.then(end, end);
  try {
    while (!isOver || backlog.length > 0) {
      if (backlog.length === 0) {
        await new Promise<void>((resolve) => {
          wake = resolve;
        });
      }
      const received = backlog;
      backlog = [];
      chars = 0;
      for (const data of received) {
        signal?.throwIfAborted();
        yield data;
      }
    }
    await response;
  } finally {
    closing.abort();
  }
}
