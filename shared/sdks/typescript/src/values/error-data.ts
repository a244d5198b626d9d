// Selects the fields of a thrown error that are stored with it. Never throws.

import type { Snapshot } from "../codec.js";
import { CallFailed } from "../errors.js";
import { packExact } from "./pack.js";
import { temporalTypeOf } from "./temporal.js";
import { isRecord } from "./unpack.js";

/** The server drops larger data. The margin is for numbers that it writes differently. */
const DATA_BYTES_MAX = 15 * 1024;
/** Bounds the work on an error that refers to a large object graph. */
const DEPTH_MAX = 8;
const VALUES_MAX = 2000;
/** Stands in for a field that may be secret, is not data, or is too large. */
const OMITTED = "[omitted]";

/** These are stored already. */
const DESCRIBED = new Set(["name", "message", "stack", "cause"]);
/** Where HTTP, database and process clients keep what they sent, including their credentials. */
const SENT =
  /^_|^(config|options|req|request|request_(body\w*|options|config)|client|connection|env|cmd|command|spawnargs)$/;
const SECRET =
  /(^|_)(headers?|auth|authorization|cookies?|secrets?|pass(word|wd|phrase)?|pwd|credentials?|signature|jwt|dsn|(api|access|private|secret)_?keys?)(_|$)|token$/;
const URL_IN_TEXT = /\b([a-z][a-z0-9+]{0,20}:\/\/)([^\s/]*@)?([^\s?#"']*)([?#][^\s"']*)?/gi;
const AUTHORIZATION = /\b(Bearer|Basic) [\w.~+/=-]{12,}/g;

/** Returns the error's own data fields as a JSON object, if it has any. */
export function errorData(error: unknown, reservedBytes = 0): Snapshot | undefined {
  try {
    // A task that lets a failure through passes on the original fields.
    const source = error instanceof CallFailed ? error.data : error;
    if (typeof source !== "object" || source === null || Array.isArray(source)) return undefined;
    const keys = Object.keys(source).filter((key) => !DESCRIBED.has(key));
    const fields = new Selection().fields(source, keys, 0);
    return Object.keys(fields).length > 0 ? withinLimit(fields, reservedBytes) : undefined;
  } catch {
    return undefined;
  }
}

class Selection {
  private count = 0;

  fields(source: object, keys: string[], depth: number): Record<string, unknown> {
    const entries = keys.map((key) => {
      const words = key
        .replace(/([a-z\d])([A-Z])/g, "$1_$2")
        .replaceAll("-", "_")
        .toLowerCase();
      try {
        const value: unknown = Reflect.get(source, key);
        if (value === undefined || typeof value === "function") return [];
        const isSensitive = typeof value !== "boolean" && (SENT.test(words) || SECRET.test(words));
        return [[key, isSensitive ? OMITTED : this.value(value, depth)]];
      } catch {
        return [[key, OMITTED]];
      }
    });
    return Object.fromEntries(entries.flat());
  }

  private value(value: unknown, depth: number): unknown {
    if (typeof value === "string") return withoutCredentials(value.toWellFormed());
    if (typeof value === "object" && (depth > DEPTH_MAX || ++this.count > VALUES_MAX))
      return OMITTED;
    const nested = (item: unknown) => this.value(item, depth + 1);
    if (Array.isArray(value)) return Array.from(value, nested);
    if (value instanceof Set) return new Set(Array.from(value, nested));
    if (value instanceof URL) return new URL(withoutCredentials(value.href));
    if (isRecord(value)) return this.fields(value, Object.keys(value), depth + 1);
    if (value instanceof Map) {
      const named = Object.fromEntries(value);
      const fields = this.fields(named, Object.keys(named), depth + 1);
      return exact(new Map(Array.from(value.keys(), (key) => [key, fields[key]])));
    }
    // Bytes may be a raw request, and other objects may be clients.
    if (typeof value !== "object" || value === null) return exact(value);
    return value instanceof Date || temporalTypeOf(value) ? exact(value) : OMITTED;
  }
}

function exact<T>(value: T): T {
  packExact(value, "data");
  return value;
}

function withoutCredentials(text: string): string {
  return text
    .replace(URL_IN_TEXT, (_, scheme, _user, address) => scheme + address)
    .replace(AUTHORIZATION, `$1 ${OMITTED}`);
}

/** Omits the largest fields until the rest fits. */
function withinLimit(fields: Record<string, unknown>, reservedBytes: number): Snapshot | undefined {
  const bytes = (value: unknown) => Buffer.byteLength(packExact(value, "data").json);
  const sizes = Object.keys(fields).map((key) => ({ key, bytes: bytes(fields[key]) }));
  sizes.sort((one, other) => one.bytes - other.bytes);
  while (bytes(fields) + reservedBytes > DATA_BYTES_MAX) {
    const largest = sizes.pop();
    if (!largest || largest.bytes <= OMITTED.length + 2) return undefined;
    fields[largest.key] = OMITTED;
  }
  return packExact(fields, "data");
}
