// Converts a model's response to JSON and back without losing dates, bytes or URLs.

import { types } from "node:util";

const UNPACKERS = new Map<string, (value: never) => unknown>([
  ["$date", (ms: number | null) => new Date(ms ?? NaN)],
  ["$bytes", (base64: string) => new Uint8Array(Buffer.from(base64, "base64"))],
  ["$number", (text: string) => Number(text)],
  ["$url", (href: string) => new URL(href)],
  ["$string", (json: string) => JSON.parse(json)],
  ["$object", (object: object) => mapFields(object, unpack)],
]);

export function pack(value: unknown): unknown {
  // The server does not store lone surrogates.
  if (typeof value === "string" && !value.isWellFormed()) return { $string: JSON.stringify(value) };
  if (typeof value === "number" && !Number.isFinite(value)) return { $number: String(value) };
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map(pack);
  if (types.isDate(value)) return { $date: Number.isNaN(+value) ? null : +value };
  if (types.isUint8Array(value)) return { $bytes: Buffer.from(value).toString("base64") };
  if (value instanceof URL) return { $url: value.href };
  const fields = mapFields(value, pack);
  return Object.keys(fields).some((key) => UNPACKERS.has(key)) ? { $object: fields } : fields;
}

export function unpack(value: unknown): unknown {
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map(unpack);
  const [key = "", field] = Object.entries(value)[0] ?? [];
  const unpacker = UNPACKERS.get(key);
  return unpacker ? unpacker(field as never) : mapFields(value, unpack);
}

function mapFields(object: object, convert: (value: unknown) => unknown): object {
  return Object.fromEntries(Object.entries(object).map(([key, field]) => [key, convert(field)]));
}
