// Restores the types that `pack` recorded beside a value's JSON.

import { CODECS } from "./codecs.js";
import { decodeTemporal, TEMPORAL_TYPES } from "./temporal.js";

/**
 * A type's name. That of a `Map` is followed by its keys, because JSON keeps neither their order nor
 * type. That of a codec is followed by the type of its data, if that needs one.
 */
export type TypeTag = string | ["Map", ...(string | number)[]] | [codec: string, data?: TypeTag];
/** The field `$types`: by JSON Pointer, the types that JSON cannot express. */
export type TypeTags = Record<string, TypeTag>;

type Fields = Record<string, unknown>;

/** What the server shows instead of a sensitive value. */
export const MASK = "[masked]";
/** Precedes the name of a registered class. */
export const CODEC_TAG = "codec:";

const NUMBER_ARRAYS = {
  ...{ Int8Array, Uint8ClampedArray, Int16Array, Uint16Array, Int32Array, Uint32Array },
  ...{ Float32Array, Float64Array, BigInt64Array, BigUint64Array },
};

/** Each function throws if an approver or operator has replaced the JSON with something unsuitable. */
const TYPES = new Map<string, (json: unknown) => unknown>([
  ["undefined", (json) => json ?? undefined],
  ["-0", (json) => (json === 0 ? -0 : json)],
  ["bigint", (json) => BigInt(json as number)],
  ["Date", date],
  ["URL", (json) => new URL(text(json))],
  ["Set", (json) => new Set(items(json))],
  ["Buffer", (json) => Buffer.from(items((json as Fields).data) as number[])],
  ["Uint8Array", bytes],
  ["ArrayBuffer", (json) => bytes(json).buffer],
  ["DataView", (json) => new DataView(bytes(json).buffer)],
  ...Object.entries(NUMBER_ARRAYS).map(([name, type]) => {
    const restore = (json: unknown) => Reflect.construct(type, [items(json)]);
    return [name, restore] as const;
  }),
  ...TEMPORAL_TYPES.map((type) => [type, (json: unknown) => decodeTemporal(type, json)] as const),
]);

export function isRestorable(type: string): boolean {
  return TYPES.has(type);
}

/** Whether an object has a `$types` field that `pack` may have written. */
export function isPacked(value: unknown): value is Fields & { $types: TypeTags } {
  if (!isRecord(value) || !isRecord(value.$types)) return false;
  const tags = Object.entries(value.$types);
  const isTag = (tag: unknown) =>
    isCodec([tag].flat()[0]) || (Array.isArray(tag) ? tag[0] === "Map" : TYPES.has(tag as string));
  return tags.length > 0 && tags.every(([pointer, tag]) => /^(\/|$)/.test(pointer) && isTag(tag));
}

/** Whether a value is a step's result together with what its replay needs. */
export function isAnnotated(value: unknown): value is { $value: unknown; $typescript: Fields } {
  return isRecord(value) && isRecord(value.$typescript) && "$value" in value;
}

/**
 * Returns decoded JSON with its recorded types. A packed value may be nested, as in the input of an
 * undo step. Throws a `TypeError` with a path that starts at `name`.
 */
export function unpack<T = unknown>(json: unknown, name: string): T {
  return (containsPacked(json) ? restore(json, {}, "", name) : json) as T;
}

/** Returns decoded JSON as it would be if no types had been recorded. */
export function withoutTypes(json: unknown): unknown {
  if (Array.isArray(json)) return json.map(withoutTypes);
  if (!isPacked(json)) return json;
  const { $types: _, ...fields } = json;
  return "$value" in fields ? fields.$value : fields;
}

export function pointerTo(parent: string, key: string | number): string {
  return `${parent}/${String(key).replaceAll("~", "~0").replaceAll("/", "~1")}`;
}

/** Returns the JavaScript syntax that reads a key, such as `.items` or `[2]`. */
export function accessor(key: string | number): string {
  const isIdentifier = typeof key === "string" && /^[A-Za-z_$][\w$]*$/.test(key);
  return isIdentifier ? `.${key}` : `[${JSON.stringify(key)}]`;
}

/** Whether a value is an object literal, perhaps from another realm such as Jest's. */
export function isRecord(value: unknown): value is Fields {
  if (typeof value !== "object" || value === null) return false;
  const prototype = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

function containsPacked(json: unknown): boolean {
  if (Array.isArray(json)) return json.some(containsPacked);
  if (!isRecord(json)) return false;
  return isPacked(json) || isAnnotated(json) || Object.values(json).some(containsPacked);
}

function restore(json: unknown, tags: TypeTags, pointer: string, path: string): unknown {
  // A tool's result is never packed, so a `$types` field in it is the tool's own data.
  if (isAnnotated(json)) return json.$typescript.typed ? unpack(json.$value, path) : json.$value;
  if (isPacked(json)) {
    const { $types, ...fields } = json;
    return restore("$value" in fields ? fields.$value : fields, $types, "", path);
  }
  const child = (value: unknown, key: string | number) =>
    restore(value, tags, pointerTo(pointer, key), path + accessor(key));
  let value = json;
  if (Array.isArray(json)) value = json.map(child);
  else if (isRecord(json)) {
    value = Object.fromEntries(Object.entries(json).map(([key, it]) => [key, child(it, key)]));
  }
  const isUndefined = (key: string | number) => tags[pointerTo(pointer, key)] === "undefined";
  return withType(value, tags[pointer], path, isUndefined);
}

function withType(
  value: unknown,
  tag: TypeTag | undefined,
  path: string,
  isUndefined: (key: string | number) => boolean,
): unknown {
  if (tag === undefined) return value;
  const [type, ...rest] = typeof tag === "string" ? [tag] : tag;
  if (value === null && type !== "undefined" && (tag === type || type === "Map")) return value;
  // Errors and streams can have masks, which are not valid dates or bytes.
  const isContainer = type === "Set" || type === "Map";
  if (!isContainer && [value, Object(value).data].flat().includes(MASK)) return MASK;
  if (isCodec(type)) {
    const data = withType(value, rest[0] as TypeTag | undefined, path, isUndefined);
    return instance(type.slice(CODEC_TAG.length), data, path);
  }
  try {
    if (type === "Map") return map(value, rest as (string | number)[], isUndefined);
    return TYPES.get(type)?.(value);
  } catch {
    throw new TypeError(`${path}: expected the JSON form of a ${type}`);
  }
}

function isCodec(type: unknown): boolean {
  return typeof type === "string" && type.startsWith(CODEC_TAG);
}

function instance(name: string, data: unknown, path: string): unknown {
  const codec = CODECS.byName.get(name);
  if (!codec) {
    throw new TypeError(
      `${path}: this process has no codec named ${name}; call registerCodec() for that class`,
    );
  }
  try {
    return codec.decode(data);
  } catch (cause) {
    throw new TypeError(`${path}: the codec of ${name} failed with ${cause}`, { cause });
  }
}

function map(
  json: unknown,
  keys: (string | number)[],
  isUndefined: (key: string | number) => boolean,
): Map<unknown, unknown> {
  if (!isRecord(json)) throw new TypeError();
  const fields = new Map(Object.entries(json));
  const restored = new Map<unknown, unknown>();
  for (const key of keys) {
    const value = fields.get(String(key));
    if (fields.delete(String(key)) || isUndefined(key)) restored.set(key, value);
  }
  return new Map([...restored, ...fields]);
}

function date(json: unknown): Date {
  const restored = new Date(text(json));
  if (Number.isNaN(restored.getTime())) throw new TypeError();
  return restored;
}

function bytes(json: unknown): Uint8Array {
  return new Uint8Array(Buffer.from(text(json), "base64"));
}

function text(json: unknown): string {
  if (typeof json !== "string") throw new TypeError();
  return json;
}

function items(json: unknown): unknown[] {
  if (!Array.isArray(json)) throw new TypeError();
  return json;
}
