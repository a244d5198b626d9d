// Reads and writes every kind of data object in one way, as a map of entries.

import { EventEmitter } from "node:events";
import { types } from "node:util";
import { classesOf } from "../../values/classes.js";
import { internalsOf } from "./inspector.js";

export type Entries = Map<unknown, unknown>;

export interface Kind<T extends object = object> {
  name: string;
  matches(value: object): boolean;
  /** Returns an empty object. `size` is the length of a typed array. */
  create(size: number): T;
  entries(value: T): Iterable<[unknown, unknown]>;
  set(value: T, key: unknown, item: unknown): void;
  drop?(value: T, key: unknown): void;
}

/** The removed keys of an object, and its new or changed entries. */
export interface Edit {
  drop: unknown[];
  set: [unknown, unknown][];
}

/** A task's variable as an object with the entry `value`. Only old journals have any. */
export class Cell {
  constructor(
    readonly name: string,
    readonly get: () => unknown,
    readonly set: (value: unknown) => void,
  ) {}

  /** Variables have no identity, so this writes a marker to one and looks for it in the other. */
  is(variable: { name: string; read(): unknown }): boolean {
    if (variable.name !== this.name) return false;
    try {
      const value = this.get();
      this.set(this);
      const isSame = variable.read() === this;
      this.set(value);
      return isSame;
    } catch {
      return false; // In its frame, the name is unknown, uninitialized or constant.
    }
  }
}

const FIELDS = {
  entries: fieldsOf,
  set(object: object, key: unknown, value: unknown) {
    const flags = { writable: true, enumerable: true, configurable: true };
    const isNew = !Object.hasOwn(object, key as string);
    Reflect.defineProperty(object, key as string, { value, ...(isNew && flags) });
  },
  drop: (object: object, key: unknown) => Reflect.deleteProperty(object, key as string),
};

const TYPED_ARRAYS = [
  ...[Uint8Array, Int8Array, Uint8ClampedArray, Int16Array, Uint16Array, Int32Array, Uint32Array],
  ...[Float32Array, Float64Array, BigInt64Array, BigUint64Array],
];

export const KINDS: Kind[] = [
  kind<Cell>({
    name: "Cell",
    matches: (it) => it instanceof Cell,
    create() {
      throw new TypeError("a stored value cannot create a variable");
    },
    entries: (it) => [["value", it.get()]],
    set: (it, _, value) => it.set(value),
  }),
  { name: "Object", matches: (it) => tagOf(it) === "Object", create: () => ({}), ...FIELDS },
  kind<unknown[]>({
    ...FIELDS,
    name: "Array",
    matches: Array.isArray,
    create: () => [],
    entries: (it) => [["length", it.length], ...it.entries()],
  }),
  kind<Entries>({
    name: "Map",
    matches: types.isMap,
    create: () => new Map(),
    entries: (it) => Map.prototype.entries.call(it),
    set: (it, key, item) => Map.prototype.set.call(it, key, item),
    drop: (it, key) => Map.prototype.delete.call(it, key),
  }),
  kind<Set<unknown>>({
    name: "Set",
    matches: types.isSet,
    create: () => new Set(),
    entries: (it) => Array.from(it, (item) => [item, true]),
    set: (it, key) => Set.prototype.add.call(it, key),
    drop: (it, key) => Set.prototype.delete.call(it, key),
  }),
  kind<Date>({
    name: "Date",
    matches: types.isDate,
    create: () => new Date(0),
    entries: (it) => [["time", it.getTime()]],
    set: (it, _, time) => it.setTime(time as number),
  }),
  kind<URL>({
    name: "URL",
    matches: (it) => it instanceof URL,
    create: () => new URL("about:blank"),
    entries: (it) => [["href", it.href]],
    set: (it, _, href) => Reflect.set(it, "href", href),
  }),
  kind<Error>({
    ...FIELDS,
    name: "Error",
    matches: types.isNativeError,
    create: () => new Error(""),
    entries: (it) => [["message", it.message], ...fieldsOf(it)],
  }),
  binary("Buffer", Buffer.isBuffer, Buffer.alloc),
  ...TYPED_ARRAYS.map((type) =>
    binary(
      type.name,
      (it) => tagOf(it) === type.name,
      (size) => new type(size),
    ),
  ),
];

/** Returns `undefined` for a value that hides its state, such as a promise or a function. */
export function kindOf(value: unknown): Kind | undefined {
  if (typeof value !== "object" || value === null || types.isProxy(value)) return undefined;
  return KINDS.find((it) => it.matches(value));
}

export function entriesOf(value: unknown): Entries {
  return new Map(kindOf(value)?.entries(value as object));
}

/** Returns the edit that turns one list of entries into another, including their order. */
export function difference(before: Entries, after: Entries): Edit {
  const edit: Edit = { drop: [], set: [] };
  const rest = before.keys();
  for (const [key, value] of after) {
    let next = rest.next();
    for (; !next.done && !Object.is(next.value, key); next = rest.next()) {
      edit.drop.push(next.value);
    }
    if (next.done || !Object.is(before.get(key), value)) edit.set.push([key, value]);
  }
  for (const key of rest) edit.drop.push(key);
  return edit;
}

export function isEmpty({ drop, set }: Edit): boolean {
  return drop.length + set.length === 0;
}

export function applyEdit(target: object, { drop, set }: Edit): void {
  const kind = kindOf(target);
  for (const key of drop) if (!isPrivate(target, key)) kind?.drop?.(target, key);
  for (const [key, value] of set) if (!isPrivate(target, key)) kind?.set(target, key, value);
}

/** A private field can be read through the inspector, but never written. */
export function isPrivate(object: object, key: unknown): boolean {
  return typeof key === "string" && key.startsWith("#") && hasPrivateFields(object);
}

export function isObject(value: unknown): value is object {
  return typeof value === "function" || (typeof value === "object" && value !== null);
}

const privacy = new WeakMap<object, boolean>();

/** Only spares the inspector, which is slow, the classes that cannot have any. */
export function hasPrivateFields(object: object): boolean {
  return classesOf(object).some((prototype) => {
    const type: unknown = prototype.constructor;
    if (!privacy.has(prototype) && typeof type === "function") {
      privacy.set(prototype, /\.#[\p{ID_Start}$_]/u.test(Function.prototype.toString.call(type)));
    }
    return privacy.get(prototype);
  });
}

/** Leaves out accessors, so that no code runs. */
function* fieldsOf(object: object): Iterable<[unknown, unknown]> {
  if (hasPrivateFields(object)) yield* internalsOf(object)?.privates ?? [];
  for (const key of Reflect.ownKeys(object)) {
    const field = Object.getOwnPropertyDescriptor(object, key);
    const isListeners = object instanceof EventEmitter && /^_events(Count)?$/.test(String(key));
    if (field?.enumerable && "value" in field && !isListeners) yield [key, field.value];
  }
}

function binary(
  name: string,
  matches: Kind["matches"],
  create: (size: number) => ArrayBufferView,
): Kind {
  const bytes = (it: ArrayBufferView) => Buffer.from(it.buffer, it.byteOffset, it.byteLength);
  return kind<ArrayBufferView>({
    name,
    matches,
    create,
    entries: (it) => [["base64", bytes(it).toString("base64")]],
    set: (it, _, text) => bytes(it).write(text as string, "base64"),
  });
}

function kind<T extends object>(definition: Kind<T>): Kind {
  return definition;
}

function tagOf(value: object): string {
  return Object.prototype.toString.call(value).slice(8, -1);
}
