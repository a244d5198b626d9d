// Parses server-sent events, in Node.js and in browsers.

import { createParser } from "eventsource-parser";

/** Returns a function that takes a stream's next text, and returns the data of its complete events. */
export function eventDataParser(): (text: string) => string[] {
  const complete: string[] = [];
  const parser = createParser({ onEvent: ({ data }) => complete.push(data) });
  return (text) => {
    parser.feed(text);
    return complete.splice(0);
  };
}
