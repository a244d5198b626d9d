// The context of a tool that has an approval or an effect.
//
// Its data is copied whenever the call is sent, and the tool runs on that copy. So the tool reads
// what the server has stored, whatever other code changes in the meantime.

import type { Snapshot } from "../codec.js";
import { EncodingError } from "../errors.js";
import { misuse } from "../functions/context.js";
import {
  applyEdit,
  difference,
  type Entries,
  entriesOf,
  isObject,
  kindOf,
} from "../functions/own-data/kinds.js";
import { isUnrecorded } from "../functions/own-data/ownership.js";
import { packExact } from "../values/pack.js";
import { isRecord } from "../values/unpack.js";

/** Leaves room for the tool's schema in the server's limit of 64 KiB. */
const CONTEXT_BYTES_MAX = 48 * 1024;

export class CoveredContext {
  /** What the server stores. */
  readonly stored: Snapshot | undefined;
  /** What the tool receives. Objects that are `unrecorded` are not copied. */
  readonly value: unknown;
  /** By copy, its original and the entries that it started with. */
  private readonly sources = new Map<unknown, { original: object; entries: Entries }>();
  private readonly copies = new Map<object, object>();

  /** Throws unless the context can be stored exactly. */
  constructor(tool: string, context: unknown) {
    this.value = this.copy(context);
    const data = withoutUnrecorded(this.value, []);
    try {
      const fields = isRecord(data) ? data : { context: data };
      this.stored = data === undefined ? undefined : packExact(fields, "context");
      if (Buffer.byteLength(this.stored?.json ?? "") <= CONTEXT_BYTES_MAX) return;
      throw new EncodingError("context", `it is larger than ${CONTEXT_BYTES_MAX / 1024} KiB`);
    } catch (error) {
      throw misuse(
        `the tool ${tool} has an approval or effect, so its context is stored with each call, ` +
          `but that failed (${(error as Error).message}). Keep plain data there, and wrap ` +
          "clients and secrets in unrecorded(): { cart, pool: unrecorded(pool) }",
      );
    }
  }

  /** Makes the tool's changes in the original context. */
  writeBack(): void {
    const visited = new Set<object>();
    const original = (value: unknown): unknown => {
      const source = this.sources.get(value);
      if (source || !isData(value) || visited.has(value)) return source?.original ?? value;
      // A new object, such as a filtered list, may refer to copies.
      visited.add(value);
      const entries = entriesOf(value);
      applyEdit(value, difference(entries, mapEntries(entries, original)));
      return value;
    };
    for (const [copy, source] of this.sources) {
      const [before, after] = [source.entries, entriesOf(copy)];
      const edit = difference(mapEntries(before, original), mapEntries(after, original));
      applyEdit(source.original, edit);
    }
  }

  private copy(value: unknown): unknown {
    if (!isData(value)) return value;
    const known = this.copies.get(value);
    if (known) return known;
    const copy = kindOf(value)?.create(Reflect.get(value, "length")) as object;
    this.copies.set(value, copy);
    // A getter is read once, so that the tool gets the value that was stored.
    const given: Entries = isRecord(value) ? new Map(Object.entries(value)) : entriesOf(value);
    const entries = mapEntries(given, (it) => this.copy(it));
    applyEdit(copy, { drop: [], set: [...entries] });
    this.sources.set(copy, { original: value, entries });
    return copy;
  }
}

/** Whether a value is a literal or a built-in container, which a copy can stand for. */
function isData(value: unknown): value is object {
  if (!isObject(value) || isUnrecorded(value)) return false;
  const kind = kindOf(value);
  return kind !== undefined && (isRecord(value) || value.constructor.name === kind.name);
}

function mapEntries(entries: Entries, convert: (value: unknown) => unknown): Entries {
  return new Map([...entries].map(([key, value]) => [convert(key), convert(value)]));
}

function withoutUnrecorded(value: unknown, parents: unknown[]): unknown {
  if (isUnrecorded(value)) return undefined;
  if (!isData(value) || parents.includes(value)) return value;
  const inner = (it: unknown) => withoutUnrecorded(it, [...parents, value]);
  if (Array.isArray(value)) return value.map(inner);
  if (value instanceof Set) return new Set([...value].map(inner));
  if (value instanceof Map) return mapEntries(value, inner);
  if (!isRecord(value)) return value;
  const fields = Object.entries(value).map(([key, it]) => [key, inner(it)]);
  return Object.fromEntries(fields.filter(([, it]) => it !== undefined));
}
