// Encodes a value together with its types. The JSON is what `encode` writes, plus a field `$types`
// if that is not enough: `{ "at": "2030-01-01T00:00:00.000Z", "$types": { "/at": "Date" } }`.

import { encode, type Observer, type Path, pathOf, Snapshot } from "../codec.js";
import {
  isAnnotated,
  isPacked,
  isRecord,
  isRestorable,
  pointerTo,
  type TypeTags,
} from "./unpack.js";

/** The conversions that have been reported, by value name and type. */
const reported = new Set<string>();

/** Encodes a value that `unpack` restores exactly, or throws `EncodingError`. */
export function packExact(value: unknown, name: string): Snapshot {
  return pack(value, name, (type) => {
    throw new Error(`an instance of ${type} cannot be restored; convert it to plain data`);
  });
}

/** Like `packExact`, but an instance of another class becomes its data, with a warning. */
export function packInput(value: unknown, name: string): Snapshot {
  const advice = "Pass plain data, and create the instance in the `input` schema or the body.";
  return pack(value, name, (type, path, item) => {
    rejectGetters(item, advice);
    warnOfConversion(name, path, type, advice);
  });
}

/** Encodes a value without its types, and warns of those that its recipient will miss. */
export function encodePlain(value: unknown, name: string, owner: string, advice: string): Snapshot {
  return new Snapshot(value, name, (item, path) => {
    rejectAnnotated(item);
    const type = typeOf(item);
    if (type && type !== "undefined" && type !== "-0") {
      rejectGetters(item, advice);
      warnOfConversion(`${owner}.${name}`, path, type, advice);
    }
  });
}

function pack(
  value: unknown,
  name: string,
  onLoss: (type: string, path: Path, item: unknown) => void,
): Snapshot {
  const tags: TypeTags = {};
  const observe: Observer = (item, path) => {
    if (isPacked(item)) throw new Error("the field `$types` is reserved; rename it");
    rejectAnnotated(item);
    const type = typeOf(item);
    if (!type) return;
    const pointer = path.reduce<string>(pointerTo, "");
    if (isRestorable(type)) tags[pointer] = type;
    else if (type === "Map" && hasPlainKeys(item)) {
      tags[pointer] = ["Map", ...item.keys()];
      for (const [key, it] of item)
        if (it === undefined) tags[pointerTo(pointer, key)] = "undefined";
    } else
      onLoss(type === "Map" ? "Map with keys other than strings and numbers" : type, path, item);
  };
  const snapshot = Snapshot.withCopy(value, name, observe);
  if (Object.keys(tags).length === 0) return snapshot;
  const { json } = snapshot;
  const isObject =
    json.startsWith('{"') && !json.includes('"$value":') && !json.includes('"$types":');
  const fields = isObject ? json.slice(1, -1) : `"$value":${json}`;
  return Snapshot.ofJson(`{${fields},"$types":${encode(tags, name)}}`);
}

/** `unpack` would take such an object for a tool's stored result, and keep only its `$value`. */
export function rejectAnnotated(value: unknown): void {
  if (isAnnotated(value)) throw new Error("the field `$typescript` is reserved; rename it");
}

/** Returns the name of a value's type, unless JSON preserves it. */
function typeOf(value: unknown): string | undefined {
  if (typeof value === "bigint" || value === undefined) return typeof value;
  if (typeof value !== "object") return Object.is(value, -0) ? "-0" : undefined;
  if (value === null || value instanceof Snapshot) return undefined;
  if (isRecord(value)) return typeof value.toJSON === "function" ? "Object with toJSON" : undefined;
  const name = Object.getPrototypeOf(value).constructor?.name || "an anonymous class";
  if (name === "Array" && Array.isArray(value)) return undefined;
  // An application's class may have the name of a built-in one.
  const tag = Buffer.isBuffer(value)
    ? "Buffer"
    : Object.prototype.toString.call(value).slice(8, -1);
  return name !== tag && (name === "Map" || isRestorable(name)) ? `class ${name}` : name;
}

/** The recipient's types include an instance's getters, which would silently read as `undefined`. */
function rejectGetters(value: unknown, advice: string): void {
  const isConverted = typeof (value as { toJSON?: unknown }).toJSON === "function";
  if (isConverted || Object.prototype.toString.call(value) !== "[object Object]") return;
  for (let owner = value; !isRecord(owner);) {
    owner = Object.getPrototypeOf(owner);
    const properties = Object.entries(Object.getOwnPropertyDescriptors(owner));
    const [getter] = properties.find(([, { get }]) => get) ?? [];
    if (getter) throw new Error(`its getter \`${getter}\` would be lost. ${advice}`);
  }
}

function hasPlainKeys(map: unknown): map is Map<string | number, unknown> {
  const keys = [...(map as Map<unknown, unknown>).keys()];
  return keys.every((key) => typeof key === "string" || Number.isFinite(key));
}

function warnOfConversion(name: string, path: Path, type: string, advice: string): void {
  const key = `${name} ${type}`;
  if (reported.has(key)) return;
  reported.add(key);
  console.warn(`standfast: ${pathOf(name, path)} loses its type (${type}) as JSON. ${advice}`);
}
