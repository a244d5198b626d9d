// Converts values to and from JSON. Everything that the SDK sends or receives passes through here.

import { types } from "node:util";
import { brand } from "./copies.js";
import { EncodingError } from "./errors.js";
import { parseExact as decode } from "./exact-json.js";
import { accessor } from "./values/unpack.js";

export { decode };

/** The server's limits on nesting and integers. */
const DEPTH_MAX = 64;
const INTEGER_MIN = -(2n ** 63n);
const INTEGER_MAX = 2n ** 64n - 1n;
/** Matches strings that need escaping or a check for lone surrogates. */
export const SPECIAL = /[^ !#-[\]-\ud7ff]/;

declare const EXACT: unique symbol;

/** Marks the type of a result that the option `output` has decided. */
export interface Exact<T> {
  readonly [EXACT]: T;
}

/** The keys that lead to a part of a value. */
export type Path = readonly (string | number)[];

/** Returns what to encode for each part of a value, or rejects the part by throwing. */
export type Converter = (part: unknown, path: Path) => unknown;

/**
 * The type that a value of type `T` has as plain JSON, in a result with `output: "json"`. A handler's
 * input and result must already be plain JSON, so there only the first and last rows apply.
 *
 * | Sent | Received |
 * | --- | --- |
 * | `bigint`, or another language's integer | A `number` if it is safe, or else a `bigint` |
 * | `Date` | An ISO 8601 string |
 * | `Map` with string or number keys | An object |
 * | `Set`, `Float32Array` and other numeric arrays | An array |
 * | `Uint8Array`, `ArrayBuffer`, `DataView` | A Base64 string |
 * | `Buffer` | `{ type: "Buffer", data }`, which `Buffer.from` accepts |
 * | A class instance | The result of its `toJSON`, or else its own data fields |
 * | `Error` | Its name, message and own fields |
 * | `undefined` | Omitted from objects, and `null` elsewhere |
 */
export type Decoded<T> = unknown extends T
  ? T
  : T extends string | number | boolean | null
    ? T
    : T extends bigint
      ? number | bigint
      : T extends object
        ? DecodedObject<T>
        : null;

type DecodedObject<T> = T extends Exact<infer Value> ? Value : Converted<T>;

type Converted<T> = T extends { toJSON(): infer Json }
  ? Decoded<Json>
  : T extends Uint8Array | DataView
    ? string
    : T extends ArrayBufferView & Iterable<infer Item>
      ? Decoded<Item>[]
      : T extends ArrayBuffer
        ? string
        : T extends ReadonlyMap<unknown, infer Value>
          ? Record<string, Decoded<Value>>
          : T extends ReadonlySet<infer Item>
            ? Decoded<Item>[]
            : T extends readonly (infer Item)[]
              ? Item[] extends T
                ? Decoded<Item>[]
                : { [Index in keyof T]: Decoded<T[Index]> }
              : { [Key in keyof T as DataKey<Key, T[Key]>]: DecodedField<Required<T>[Key]> };

type DataKey<Key, Value> = Value extends (...args: never) => unknown ? never : Key;
type DecodedField<T> = T extends undefined ? undefined : Decoded<T>;

/** Parsing a shorter snapshot costs less than keeping its copy. */
const COPY_CHARS_MIN = 1024;
const copies = new WeakMap<Snapshot, unknown>();

/** A value that is already encoded. Later changes to the original do not affect it. */
export class Snapshot {
  readonly json: string;

  constructor(value: unknown, name: string, convert?: Converter) {
    this.json = encode(value, name, convert);
  }

  static ofJson(json: string): Snapshot {
    return Object.assign(Object.create(Snapshot.prototype), { json });
  }

  /**
   * Also keeps a decoded copy that shares the original's strings. An agent passes its history to
   * every call, and parsing would duplicate all of its text each time.
   */
  static withCopy(value: unknown, name: string, convert?: Converter): Snapshot {
    const encoder = new Encoder(convert, true);
    const snapshot = Snapshot.ofJson(encoder.run(value, name));
    if (snapshot.json.length >= COPY_CHARS_MIN) copies.set(snapshot, encoder.decoded);
    return snapshot;
  }
}
brand(Snapshot, "Snapshot");

/** Returns a new value that equals `decode(snapshot.json)`. */
export function decodeSnapshot(snapshot: Snapshot): unknown {
  return copies.has(snapshot) ? clone(copies.get(snapshot)) : decode(snapshot.json);
}

function clone(decoded: unknown): unknown {
  if (typeof decoded !== "object" || decoded === null) return decoded;
  if (Array.isArray(decoded)) return decoded.map(clone);
  return Object.fromEntries(Object.entries(decoded).map(([key, field]) => [key, clone(field)]));
}

/** Encodes a value as one line of JSON. Throws `EncodingError` with a path that starts at `name`. */
export function encode(value: unknown, name: string, convert?: Converter): string {
  return new Encoder(convert, false).run(value, name);
}

/** Returns a value as its recipient would see it. */
export function copy<T>(value: unknown, name: string): T {
  return decode(encode(value, name)) as T;
}

/** Returns a path as code would write it, such as `output.items[2]`. */
export function pathOf(name: string, path: Path): string {
  return name + path.map(accessor).join("");
}

class Encoder {
  /** With `keepsCopy`, the last encoded value as `decode` would return it. */
  decoded: unknown;

  /** The path of the current value. After an error it points at the cause. */
  private readonly path: (string | number)[] = [];
  private readonly ancestors: object[] = [];

  constructor(
    private readonly convert: Converter | undefined,
    private readonly keepsCopy: boolean,
  ) {}

  run(value: unknown, name: string): string {
    try {
      return this.value(value);
    } catch (error) {
      if (error instanceof EncodingError) throw error; // A converter has encoded a part itself.
      // The error may also come from a getter, a codec or `toJSON`.
      const reason = types.isNativeError(error) ? error.message : "reading it failed";
      throw new EncodingError(pathOf(name, this.path), reason);
    }
  }

  private value(given: unknown): string {
    const value = this.convert ? this.convert(given, this.path) : given;
    this.decoded = value === 0 ? 0 : (value ?? null); // JSON has no `-0` or `undefined`.
    switch (typeof value) {
      case "string":
        return quote(value);
      case "number":
        if (!Number.isFinite(value)) throw new Error(`expected a finite number, found ${value}`);
        // The exponent keeps a large float from being read as an integer.
        return Math.abs(value) > Number.MAX_SAFE_INTEGER ? value.toExponential() : String(value);
      case "bigint":
        if (value >= INTEGER_MIN && value <= INTEGER_MAX) return this.verbatim(String(value));
        throw new Error("the integer exceeds 64 bits; convert it to a string");
      case "boolean":
        return String(value);
      case "undefined":
        return "null";
      case "object":
        if (value === null) return "null";
        return this.nested(value);
      default:
        throw new Error(`expected data, found a ${typeof value}`);
    }
  }

  private verbatim(json: string): string {
    if (this.keepsCopy) this.decoded = decode(json);
    return json;
  }

  private base64(bytes: Buffer): string {
    this.decoded = bytes.toString("base64");
    return `"${this.decoded}"`;
  }

  private nested(value: object): string {
    const prototype = Array.isArray(value) ? Array.prototype : Object.getPrototypeOf(value);
    const isLiteral = prototype === Object.prototype || prototype === Array.prototype;
    // The first test avoids the slow `instanceof` of a branded class.
    if (!isLiteral && value instanceof Snapshot) return this.verbatim(value.json);
    const { ancestors } = this;
    if (ancestors.includes(value)) throw new Error("it is a circular reference");
    if (ancestors.push(value) > DEPTH_MAX) throw new Error(`it is nested over ${DEPTH_MAX} levels`);
    const json = this.object(value, prototype);
    ancestors.pop();
    return json;
  }

  private object(value: { toJSON?: unknown }, prototype: unknown): string {
    if (typeof value.toJSON === "function") {
      const converted: unknown = value.toJSON();
      if (converted === null && types.isDate(value)) throw new Error("the date is invalid");
      if (converted !== value) return this.value(converted);
    }
    if (Array.isArray(value)) return this.items(value);
    if (prototype === Object.prototype || prototype === null) return this.fields(value, false);
    return this.instance(value);
  }

  private instance(value: object): string {
    if (types.isMap(value)) return this.fields(record(value), false);
    if (types.isSet(value)) return this.items(value);
    if (types.isAnyArrayBuffer(value)) return this.base64(Buffer.from(value));
    if (types.isUint8Array(value) || types.isDataView(value)) {
      return this.base64(Buffer.from(value.buffer, value.byteOffset, value.byteLength));
    }
    if (types.isTypedArray(value)) return this.items(value);
    if (types.isBoxedPrimitive(value)) return this.value(value.valueOf());
    if (value instanceof Error) {
      return this.fields({ ...value, name: value.name, message: value.message }, true);
    }
    if (types.isPromise(value)) throw new Error("expected data, found a Promise; await it first");
    // A RegExp, generator, Response or the like hides its state and would be written as `{}`.
    const tag = Object.prototype.toString.call(value).slice(8, -1);
    const isOpaque = tag !== "Object" && Object.keys(value).length === 0;
    if (isOpaque) throw new Error(`expected data, found an instance of ${tag}`);
    if (Symbol.asyncIterator in value && "pipe" in value) {
      throw new Error("expected data, found a stream");
    }
    return this.fields(value, true);
  }

  private items(items: Iterable<unknown>): string {
    let json = "";
    let index = 0;
    const copied: unknown[] | undefined = this.keepsCopy ? [] : undefined;
    for (const item of items) {
      this.path.push(index);
      json += (index++ > 0 ? "," : "") + this.value(item);
      copied?.push(this.decoded);
      this.path.pop();
    }
    this.decoded = copied;
    return `[${json}]`;
  }

  private fields(object: object, skipMethods: boolean): string {
    let json = "";
    const copied: [string, unknown][] | undefined = this.keepsCopy ? [] : undefined;
    for (const key of Object.keys(object)) {
      this.path.push(key);
      const field = (object as Record<string, unknown>)[key];
      if (field !== undefined && !(skipMethods && typeof field === "function")) {
        json += `${json === "" ? "" : ","}${quote(key)}:${this.value(field)}`;
        copied?.push([key, this.decoded]);
      }
      this.path.pop();
    }
    this.decoded = copied && Object.fromEntries(copied);
    return `{${json}}`;
  }
}

function quote(text: string): string {
  if (!SPECIAL.test(text)) return `"${text}"`;
  if (text.isWellFormed()) return JSON.stringify(text);
  throw new Error("the string contains a lone surrogate; use toWellFormed() to replace it");
}

function record(map: ReadonlyMap<unknown, unknown>): object {
  const fields: Record<string, unknown> = Object.create(null);
  for (const [key, value] of map) {
    if (!["string", "number", "bigint"].includes(typeof key)) {
      throw new Error(`expected strings or numbers as Map keys, found type ${typeof key}`);
    }
    if (String(key) in fields) throw new Error(`two Map keys convert to "${key}"`);
    fields[String(key)] = value;
  }
  return fields;
}
