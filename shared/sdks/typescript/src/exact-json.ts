// JSON that keeps 64-bit integers exact. The console uses this module too, so it imports nothing.

/** Every unsafe integer has at least 16 digits. */
const LONG_INTEGER = /(?:^|[\s:,[-])\d{16}/;
/** Rules out most texts five times faster, because V8 skips ahead only without a quantifier. */
const LONG_DIGITS = new RegExp("\\d".repeat(16));
/** Marks a string that stands in for an integer. Random, so that data cannot imitate it. */
const MARK = `integer${Math.random()}${Math.random()}:`.replaceAll(".", "");
const MARKED = new RegExp(`"${MARK}(-?\\d+)"`, "g");

/** Like `JSON.parse`, but returns a `bigint` for an integer that a `number` cannot hold safely. */
export function parseExact(text: string): unknown {
  const rounded: unknown = JSON.parse(text); // also validates the text
  if (!LONG_DIGITS.test(text) || !LONG_INTEGER.test(text)) return rounded;
  let inString = false;
  const marked = text.replace(/\\.|"|-?\d[\d.eE+-]*/g, (token) => {
    if (token === '"') inString = !inString;
    return !inString && isUnsafeInteger(token) ? `"${MARK}${token}"` : token;
  });
  if (marked.length === text.length) return rounded;
  return JSON.parse(marked, (_, value) =>
    typeof value === "string" && value.startsWith(MARK) ? BigInt(value.slice(MARK.length)) : value,
  );
}

/** Returns whether the text is a decimal integer outside the safe range of `number`. */
export function isUnsafeInteger(text: string): boolean {
  return /^-?\d{16,}$/.test(text) && !Number.isSafeInteger(Number(text));
}

/** Like `JSON.stringify`, but writes a `bigint` as an integer. */
export function stringifyExact(value: unknown, indent?: number): string {
  const mark = (_: string, item: unknown) => (typeof item === "bigint" ? MARK + item : item);
  return (JSON.stringify(value, mark, indent) ?? "").replace(MARKED, "$1");
}
