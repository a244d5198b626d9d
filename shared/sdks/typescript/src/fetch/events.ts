// Splits a stream of server-sent events without changing its text, which the model's client reads.

import { eventDataParser } from "../sse.js";
import type { Json } from "./apis.js";

const AFTER_EVENT = /(?<=\n\r?\n|\r\r)/;
/** The length of an event's ending, which two reads may split. */
const ENDING_CHARS_MAX = 3;

export function splitEvents(text: string): string[] {
  return text.split(AFTER_EVENT);
}

/** Yields each event with its ending. */
export async function* readEvents(body: AsyncIterable<Uint8Array>): AsyncGenerator<string> {
  const decoder = new TextDecoder();
  let [searched, tail] = ["", ""];
  for await (const bytes of body) {
    const pieces = splitEvents(tail + decoder.decode(bytes, { stream: true }));
    const rest = AFTER_EVENT.test(pieces.at(-1) ?? "") ? "" : (pieces.pop() ?? "");
    for (const piece of pieces) {
      yield searched + piece;
      searched = "";
    }
    searched += rest.slice(0, -ENDING_CHARS_MAX);
    tail = rest.slice(-ENDING_CHARS_MAX);
  }
  if (tail) yield searched + tail;
}

/** A provider may omit the ending of its last event. */
export function dataOf(event: string): string {
  return eventDataParser()(`${event}\n\n`).join("\n").trim();
}

/** Returns `undefined` unless the text is a JSON object. */
export function parseObject(text: string): Json {
  try {
    return text.trimStart().startsWith("{") ? JSON.parse(text) : undefined;
  } catch {
    return undefined;
  }
}
