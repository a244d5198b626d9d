// Builds the responses that a client receives.

import type { Outgoing } from "./request.js";

export interface Head {
  status: number;
  statusText: string;
  headers: Iterable<[name: string, value: string]>;
}

export function responseOf(
  outgoing: Outgoing,
  head: Head,
  body: string | ReadableStream,
): Response {
  const { status, statusText, headers } = head;
  const response = new Response(body || null, { status, statusText, headers: [...headers] });
  return Object.defineProperty(response, "url", { value: outgoing.url.href });
}

/**
 * Passes one of our errors to the application. A client would retry an error of `fetch` and report
 * it as a connection error, but it lets an error of the body through.
 */
export function failedResponse(outgoing: Outgoing, error: unknown): Response {
  if (!outgoing.isFromClient) throw error;
  return new Response(new ReadableStream({ start: (controller) => controller.error(error) }));
}

/** Streams events as they are read. Like the body of `fetch`, it fails once `signal` is aborted. */
export function streamOf(
  events: Iterator<string> | AsyncIterator<string>,
  signal: AbortSignal | undefined,
  cancel: () => void | Promise<void> = () => {},
): ReadableStream<Uint8Array> {
  const encoder = new TextEncoder();
  const pull = async (controller: ReadableStreamDefaultController<Uint8Array>) => {
    const { done, value } = await events.next();
    if (signal?.aborted) {
      await cancel();
      controller.error(signal.reason);
    } else if (done) controller.close();
    else controller.enqueue(encoder.encode(value));
  };
  return new ReadableStream({ pull, cancel }, { highWaterMark: 0 });
}
