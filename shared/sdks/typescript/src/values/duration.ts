// Parses durations with the server's grammar.

import { Permanent } from "../errors.js";

/** The length of each unit in milliseconds, by a pattern for its names, in descending order. */
const PLAIN = {
  "w|weeks?": 6048e5,
  "d|days?": 864e5,
  "h|hrs?|hours?": 36e5,
  "m|mins?|minutes?": 6e4,
  "s|secs?|seconds?": 1e3,
  "ms|milliseconds?": 1,
};
const ISO_DATE = { W: 6048e5, D: 864e5 };
const ISO_TIME = { H: 36e5, M: 6e4, S: 1e3 };

const PATTERN = new RegExp(
  `^(?=.)(?:${terms(PLAIN)}|P(?=.)${terms(ISO_DATE)}(?:T(?=.)${terms(ISO_TIME)})?)$`,
);
const GROUP_MS = [PLAIN, ISO_DATE, ISO_TIME].flatMap((units) => Object.values(units));

/** A number is in milliseconds, and an absent duration never ends. */
export function durationMs(text: string | number = Infinity): number {
  if (typeof text === "number") return text;
  const match = PATTERN.exec(text);
  if (!match) {
    throw new Permanent(
      `invalid duration "${text}": expected a form such as 90s, 1h30m, 5 minutes or PT5M`,
    );
  }
  return GROUP_MS.reduce(
    (sum, ms, index) => sum + Math.round(Number(match[index + 1] ?? 0) * ms),
    0,
  );
}

function terms(units: object): string {
  return Object.keys(units)
    .map((names) => `(?:(\\d+(?:\\.\\d+)?) *(?:${names}) *)?`)
    .join("");
}
