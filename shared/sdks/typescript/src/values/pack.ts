// Encodes a value together with its types. The JSON is what `encode` writes, plus a field `$types`
// if that is not enough: `{ "at": "2030-01-01T00:00:00.000Z", "$types": { "/at": "Date" } }`.

import { types } from "node:util";
import { type Converter, encode, type Path, pathOf, Snapshot } from "../codec.js";
import { codecOf } from "./codecs.js";
import { encodeTemporal, temporalTypeOf } from "./temporal.js";
import {
  CODEC_TAG,
  isAnnotated,
  isPacked,
  isRecord,
  isRestorable,
  pointerTo,
  type TypeTags,
} from "./unpack.js";

/** The types for which a codec is no remedy. */
const WITH_TO_JSON = "Object with toJSON";
const WITH_OTHER_KEYS = "Map with keys other than strings and numbers";

/** Encodes a value that `unpack` restores exactly, or throws `EncodingError`. */
export function packExact(value: unknown, name: string): Snapshot {
  const tags = new Tags();
  return tags.addTo(Snapshot.withCopy(value, name, tags.exact), name);
}

/**
 * Like `packExact`, but keeps the shape that a reader without the SDK expects. Each item of an
 * array has its own `$types`, a value that is `undefined` altogether is `null`, and `-0` is `0`.
 */
export function packResult(value: unknown, name: string): Snapshot {
  return new Snapshot(value ?? null, name, (item, path) => {
    const isPlain = typeof item === "number" || typeOf(item) === undefined;
    if (isPlain && !isRecord(item)) return item;
    const [tags, at] = [new Tags(), pathOf(name, path)];
    const convert: Converter = (part, path) => (part === 0 ? 0 : tags.exact(part, path));
    return tags.addTo(new Snapshot(item, at, convert), at);
  });
}

/** Encodes an input as replay versions 2 and 3 did, whose fingerprints cover an instance's data. */
export function packBuiltIn(value: unknown, name: string): Snapshot {
  const tags = new Tags();
  const snapshot = Snapshot.withCopy(value, name, (item, path) => {
    if (tags.addBuiltIn(item, path)) rejectGetters(item);
    return item;
  });
  return tags.addTo(snapshot, name);
}

/** Encodes a value for readers that restore no types, and so refuses what JSON would convert. */
export function encodePlain(value: unknown, name: string): Snapshot {
  return new Snapshot(value, name, (item) => {
    const type = typeOf(item);
    // JSON has integers of 64 bits.
    if (!type || type === "undefined" || type === "-0" || type === "bigint") return item;
    if (types.isPromise(item)) return item; // The encoder has better advice.
    throw new Error(`expected plain JSON, found a value of type ${type}; convert it first`);
  });
}

/** `unpack` would take such an object for a tool's stored result, and keep only its `$value`. */
export function rejectAnnotated(value: unknown): unknown {
  if (isAnnotated(value)) throw new Error("the field `$typescript` is reserved; rename it");
  return value;
}

/** Collects the types of one value while it is encoded. */
class Tags {
  private readonly tags: TypeTags = {};

  readonly exact: Converter = (item, path) => {
    const isInstance = typeof item === "object" && item !== null && !isRecord(item);
    const codec = isInstance && codecOf(item);
    if (codec) {
      const data = codec.encode(item);
      if (data === item) throw new Error(`the codec of ${codec.name} returned the instance itself`);
      const converted = this.exact(data, path);
      const [pointer, tag] = [pointerOf(path), CODEC_TAG + codec.name];
      const inner = this.tags[pointer];
      // A bare tag does not apply to `null`, with which an approver can clear a field.
      this.tags[pointer] = inner ? [tag, inner] : data === null ? [tag] : tag;
      return converted;
    }
    const temporal = isInstance && temporalTypeOf(item);
    if (temporal) {
      this.tags[pointerOf(path)] = temporal;
      return encodeTemporal(temporal, item);
    }
    const lost = this.addBuiltIn(item, path);
    // The encoder has better advice for a promise.
    if (!lost || types.isPromise(item)) return item;
    const hasClass = lost !== WITH_TO_JSON && lost !== WITH_OTHER_KEYS;
    const register = hasClass ? ", or call registerCodec(Class, encode, decode) for its class" : "";
    throw new Error(
      `an instance of ${lost} cannot be restored; convert it to plain data${register}`,
    );
  };

  /** Returns the name of the item's type if it is not built in. */
  addBuiltIn(item: unknown, path: Path): string | undefined {
    if (isPacked(item)) throw new Error("the field `$types` is reserved; rename it");
    rejectAnnotated(item);
    const type = typeOf(item);
    if (!type) return undefined;
    const pointer = pointerOf(path);
    if (isRestorable(type)) this.tags[pointer] = type;
    else if (type === "Map" && hasPlainKeys(item)) {
      this.tags[pointer] = ["Map", ...item.keys()];
      for (const [key, it] of item)
        if (it === undefined) this.tags[pointerTo(pointer, key)] = "undefined";
    } else return type === "Map" ? WITH_OTHER_KEYS : type;
    return undefined;
  }

  addTo(snapshot: Snapshot, name: string): Snapshot {
    if (Object.keys(this.tags).length === 0) return snapshot;
    const { json } = snapshot;
    const isObject =
      json.startsWith('{"') && !json.includes('"$value":') && !json.includes('"$types":');
    const fields = isObject ? json.slice(1, -1) : `"$value":${json}`;
    return Snapshot.ofJson(`{${fields},"$types":${encode(this.tags, name)}}`);
  }
}

function pointerOf(path: Path): string {
  return path.reduce<string>(pointerTo, "");
}

/** Returns the name of a value's type, unless JSON preserves it. */
function typeOf(value: unknown): string | undefined {
  if (typeof value === "bigint" || value === undefined) return typeof value;
  if (typeof value !== "object") return Object.is(value, -0) ? "-0" : undefined;
  if (value === null || value instanceof Snapshot) return undefined;
  if (isRecord(value)) return typeof value.toJSON === "function" ? WITH_TO_JSON : undefined;
  const name = Object.getPrototypeOf(value).constructor?.name || "an anonymous class";
  if (name === "Array" && Array.isArray(value)) return undefined;
  // An application's class may have the name of a built-in one.
  const tag = Buffer.isBuffer(value)
    ? "Buffer"
    : Object.prototype.toString.call(value).slice(8, -1);
  // The prototype of a decimal.js number has no constructor of its own.
  if (name === "Object") return isRestorable(tag) || tag === "Map" ? name : tag;
  return name !== tag && (name === "Map" || isRestorable(name)) ? `class ${name}` : name;
}

/** The recipient's types include an instance's getters, which would silently read as `undefined`. */
function rejectGetters(value: unknown): void {
  const isConverted = typeof (value as { toJSON?: unknown }).toJSON === "function";
  if (isConverted || Object.prototype.toString.call(value) !== "[object Object]") return;
  for (let owner = value; !isRecord(owner);) {
    owner = Object.getPrototypeOf(owner);
    const properties = Object.entries(Object.getOwnPropertyDescriptors(owner));
    const [getter] = properties.find(([, { get }]) => get) ?? [];
    if (getter) throw new Error(`its getter \`${getter}\` would be lost; pass plain data`);
  }
}

function hasPlainKeys(map: unknown): map is Map<string | number, unknown> {
  const keys = [...(map as Map<unknown, unknown>).keys()];
  return keys.every((key) => typeof key === "string" || Number.isFinite(key));
}
