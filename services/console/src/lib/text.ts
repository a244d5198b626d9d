// Formatting and parsing of displayed values.

import { parseExact, stringifyExact } from "../../../../shared/sdks/typescript/src/exact-json";

const SECOND = 1000;
const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;
/** Amounts are whole millionths. */
const MILLION = 1_000_000;

/** Formats a duration: `4.1 s`, `3 min`, `2 h 5 min`, `3 d 4 h`. */
export function span(ms: number): string {
  if (ms < 10 * SECOND) return `${(Math.max(ms, 0) / SECOND).toFixed(1)} s`;
  if (ms < MINUTE) return `${Math.floor(ms / SECOND)} s`;
  if (ms < HOUR) return `${Math.floor(ms / MINUTE)} min`;
  const [large, small, largeName, smallName] =
    ms < DAY ? [HOUR, MINUTE, "h", "min"] : [DAY, HOUR, "d", "h"];
  const rest = Math.floor((ms % large) / small);
  return `${Math.floor(ms / large)} ${largeName}${rest > 0 ? ` ${rest} ${smallName}` : ""}`;
}

/** Like `span`, but precise enough for steps: `12 ms`, `4.1 s`, `3 min 20 s`. */
export function duration(ms: number): string {
  if (ms < SECOND) return `${Math.max(Math.round(ms), 0)} ms`;
  if (ms < MINUTE) return `${(Math.floor(ms / 100) / 10).toFixed(1)} s`;
  const seconds = Math.floor((ms % MINUTE) / SECOND);
  return ms < HOUR && seconds > 0 ? `${span(ms)} ${seconds} s` : span(ms);
}

/** A time to the second: `2026-12-24 13:10:05 UTC`. */
export function second(at: string): string {
  return `${at.slice(0, 19).replace("T", " ")} UTC`;
}

/** A time to the minute: `2026-12-24 13:10 UTC`. */
export function minute(at: string): string {
  return `${at.slice(0, 16).replace("T", " ")} UTC`;
}

/** Formats a count with a regular noun: `1 step`, `2 steps`. */
export function plural(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? "" : "s"}`;
}

export function bytes(count: number): string {
  if (count < 1024) return `${count} B`;
  const units = ["KiB", "MiB", "GiB", "TiB"];
  const step = Math.min(Math.floor(Math.log(count) / Math.log(1024)), units.length);
  return `${(count / 1024 ** step).toFixed(1)} ${units[step - 1]}`;
}

/** Formats dollars, with extra precision below ten cents. */
export function dollars(micros: number): string {
  const parts = micros < MILLION / 10 ? 4 : 2;
  const digits = { minimumFractionDigits: 2, maximumFractionDigits: parts };
  return `$${(micros / MILLION).toLocaleString("en", digits)}`;
}

/** Formats an amount for the API or CLI: `0.5`. */
export function plain(micros: number): string {
  return String(micros / MILLION);
}

/** Formats a meter's amount: `$0.12`, `4 min`, `81,200`. */
export function amount(meter: string, total: number | bigint): string {
  const micros = Number(total);
  if (meter === "usd") return dollars(micros);
  return meter === "seconds" ? span(micros / 1000) : (micros / MILLION).toLocaleString("en");
}

/** Formats nonzero costs, money first: `$0.12`, `81,200 tokens`. */
export function costs(micros: Record<string, number>): string[] {
  const { usd = 0, ...others } = micros;
  const spent = Object.entries({ usd, ...others }).filter(([, much]) => much > 0);
  return spent.map(([meter, much]) => {
    const text = amount(meter, much);
    if (meter === "usd") return text;
    return meter === "seconds" ? `${text} run time` : `${text} ${words(meter)}`;
  });
}

/** Formats a shell-quoted CLI option on one line. */
export function option(name: string, value: string): string {
  const text = value.trim().replace(/\s*\n\s*/g, " ");
  return ` --${name} ${quoted(text)}`;
}

/** Quotes a shell argument if necessary. */
export function quoted(text: string): string {
  return /^[\w./:=@%+,-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

export function parseJson(text: string): unknown {
  try {
    return parseExact(text);
  } catch (error) {
    throw new Error(`Invalid JSON: ${error instanceof Error ? error.message : error}`);
  }
}

export function json(value: unknown): string {
  return stringifyExact(value, 2);
}

/** Formats a wire name: `uncertain_effect` becomes `uncertain effect`. */
export function words(name: string): string {
  return name.replaceAll("_", " ");
}

/** Like `words`, in sentence case. */
export function sentence(name: string): string {
  return name.charAt(0).toUpperCase() + words(name).slice(1);
}

/** Reads JSON; anything else is text, as for the command line. */
export function readValue(text: string): unknown {
  try {
    return parseExact(text);
  } catch {
    return text;
  }
}
