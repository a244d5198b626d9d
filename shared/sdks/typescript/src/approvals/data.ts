// Converts captured values to the JSON that an approver sees. No getter or proxy runs.

import { createHash } from "node:crypto";
import { EventEmitter } from "node:events";
import { types } from "node:util";
import { type Closure, internalsOf } from "../functions/captures.js";
import { environmentSecrets, isDoubtful, isSecret, NOT_COVERED, redact } from "./secrets.js";
import { sourceOf } from "./source.js";

const NOT_SHOWN = "(not shown)";
/** Of one value and of all, as JSON. A digest covers the rest. The server accepts 16 KiB. */
const VALUE_BYTES_MAX = 1000;
const SHOWN_BYTES_MAX = 12_000;
/** These bound the work for one variable. Reading private fields takes as long as 100 values. */
const VALUES_MAX = 100_000;
const PRIVATE_FIELDS_COST = 100;
const DEPTH_MAX = 16;
/** The start of a string that is searched for credentials. The rest is only digested. */
const SEARCHED_CHARS_MAX = 4096;

export interface Data {
  shown: unknown;
  /** The strings that `shown` leaves out, and the approval still covers. */
  hidden: string[];
  /** The functions and getters in the value, each with the object that has it. */
  functions: [Closure, object | undefined][];
  /** The classes of its instances, whose methods the code may call. */
  classes: Set<Closure>;
}

export interface DataOptions {
  /** Whether the value outlives the task. Its strings may be credentials, and its instances clients. */
  isShared?: boolean;
  /** Recognises further objects that are not data. */
  isLive?: ((value: object) => boolean) | undefined;
}

/** Abandons the conversion of an instance that is not plain data, or of a value that is too large. */
const OPAQUE = Symbol();
const TOO_LARGE = Symbol();

export class Converter {
  private secrets: string[] | undefined;
  private data: Data = uncovered();
  private isShared = false;
  private isLive: DataOptions["isLive"];
  private budget = 0;
  private readonly parents: object[] = [];
  /** The number of class instances among `parents`. */
  private instances = 0;

  convert(name: string, value: unknown, { isShared = false, isLive }: DataOptions = {}): Data {
    this.data = uncovered();
    this.isShared = isShared;
    this.isLive = isLive;
    this.budget = VALUES_MAX;
    try {
      return { ...this.data, shown: this.field(name, value) };
    } catch {
      return uncovered(); // It is too large, or a built-in object has refused to be read.
    }
  }

  private field(name: string, value: unknown): unknown {
    if (value !== undefined && isSecret(name, value)) return NOT_COVERED;
    return this.value(value, this.isShared || isDoubtful(name));
  }

  private value(value: unknown, hides: boolean): unknown {
    if (--this.budget < 0) throw TOO_LARGE;
    if (typeof value === "string") return this.text(value, hides);
    if (typeof value === "boolean" || value === null || value === undefined) return value;
    if (typeof value === "number" && Math.abs(value) <= Number.MAX_SAFE_INTEGER) return value;
    if (typeof value === "function") return this.code(value as Closure);
    if (typeof value !== "object") return String(value);
    if (this.parents.includes(value)) return "(circular)";
    if (isOpaque(value) || this.parents.length >= DEPTH_MAX) return this.opaque();
    if (this.isLive?.(value)) return this.opaque();
    this.parents.push(value);
    try {
      return this.object(value, hides);
    } finally {
      this.parents.pop();
    }
  }

  private object(value: object, hides: boolean): unknown {
    if (types.isDate(value)) return Date.prototype.toJSON.call(value);
    if (types.isRegExp(value)) return String(value);
    if (value instanceof URL) return this.text(value.href, hides);
    if (types.isAnyArrayBuffer(value)) return describeBytes(new Uint8Array(value));
    if (ArrayBuffer.isView(value)) {
      return describeBytes(new Uint8Array(value.buffer, value.byteOffset, value.byteLength));
    }
    if (Array.isArray(value) || types.isSet(value)) {
      return Array.from(value, (item) => this.value(item, hides) ?? null);
    }
    if (types.isMap(value) || value instanceof URLSearchParams) {
      return Array.from(value as Iterable<[unknown, unknown]>, ([key, item]) => [
        this.value(key, hides) ?? null,
        this.field(typeof key === "string" ? key : "", item) ?? null,
      ]);
    }
    return isInstance(value) ? this.instance(value) : this.fields(value, []);
  }

  /** An instance is data if all its fields are. Otherwise it is taken for a client. */
  private instance(value: object): unknown {
    const prototypes = classesOf(value);
    const classes = prototypes.flatMap(constructorOf);
    const hasMethods = prototypes.some((it) => Object.getOwnPropertyNames(it).length > 1);
    const hasSymbols = Object.getOwnPropertySymbols(value).length > 0;
    if ((this.isShared && hasMethods) || hasSymbols) return this.opaque();
    const { length } = this.data.hidden;
    this.instances++;
    try {
      const privates = classes.some(hasPrivateFields) ? internalsOf(value)?.privates : undefined;
      this.budget -= privates ? PRIVATE_FIELDS_COST : 0;
      const fields = this.fields(value, [...(privates ?? [])]);
      for (const type of classes) this.data.classes.add(type);
      if (Object.keys(fields).length > 0) return fields;
    } catch (error) {
      if (error !== OPAQUE) throw error;
    } finally {
      this.instances--;
    }
    this.data.hidden.length = length;
    return this.opaque();
  }

  /** Sorts the fields, because a replayed result may have them in another order. */
  private fields(value: object, fields: [string, unknown][]): object {
    for (const key of Object.keys(value)) {
      const { get, value: field } = Object.getOwnPropertyDescriptor(value, key) ?? {};
      if (key !== "constructor" || typeof field !== "function") fields.push([key, get ?? field]);
    }
    const converted = fields
      .sort(([one], [other]) => (one < other ? -1 : 1))
      .map(([key, field]) => [this.text(key, false), this.field(key, field)]);
    return Object.fromEntries(converted.filter(([, field]) => field !== undefined));
  }

  private text(value: string, hides: boolean): string {
    this.secrets ??= environmentSecrets();
    const start = redact(value.slice(0, SEARCHED_CHARS_MAX), this.secrets).toWellFormed();
    const isLong = value.length > SEARCHED_CHARS_MAX;
    const text = isLong
      ? `${start.slice(0, VALUE_BYTES_MAX)}… (${digest(value)})`.toWellFormed()
      : start;
    if (!hides || text === NOT_COVERED) return text;
    this.data.hidden.push(text);
    return NOT_SHOWN;
  }

  private code(closure: Closure): string {
    if (this.instances > 0) throw OPAQUE;
    this.data.functions.push([closure, this.parents.at(-1)]);
    return "(function)";
  }

  private opaque(): string {
    if (this.instances > 0) throw OPAQUE;
    return NOT_COVERED;
  }
}

export function uncovered(): Data {
  return { shown: NOT_COVERED, hidden: [], functions: [], classes: new Set() };
}

/** Whether an object is read as a whole, because its properties do not hold its content. */
export function isContainer(value: object): boolean {
  if (Array.isArray(value) || ArrayBuffer.isView(value) || types.isAnyArrayBuffer(value))
    return true;
  if (value instanceof URL || value instanceof URLSearchParams) return true;
  return types.isMap(value) || types.isSet(value) || types.isDate(value) || types.isRegExp(value);
}

export function isInstance(value: unknown): boolean {
  if (typeof value !== "object" || value === null || types.isProxy(value)) return false;
  return !isContainer(value) && classesOf(value).length > 0;
}

/** Returns the prototypes of an object's classes. */
export function classesOf(value: object): object[] {
  const prototype = Object.getPrototypeOf(value);
  if (prototype === null || types.isProxy(prototype)) return prototype ? [{}] : [];
  const isRoot = Object.getPrototypeOf(prototype) === null && "isPrototypeOf" in prototype;
  return isRoot ? [] : [prototype, ...classesOf(prototype)];
}

function constructorOf(prototype: object): Closure[] {
  const type: unknown = Object.getOwnPropertyDescriptor(prototype, "constructor")?.value;
  const isClass = typeof type === "function" && sourceOf(type as Closure).kind === "class";
  return isClass ? [type as Closure] : [];
}

function hasPrivateFields(type: Closure): boolean {
  return sourceOf(type).tokens.some((token) => token[0] === "#");
}

function isOpaque(value: object): boolean {
  if (types.isProxy(value) || value === process.env || value === globalThis) return true;
  return types.isPromise(value) || value instanceof EventEmitter;
}

function describeBytes(bytes: Uint8Array): string {
  return `${bytes.length} bytes (${digest(bytes)})`;
}

/** Fits named values into a request. A digest stands for what is cut. */
export function shortened(values: [string, unknown][]): Record<string, unknown> {
  const shown: [string, unknown][] = [];
  let room = SHOWN_BYTES_MAX;
  for (const [index, [name, whole]] of values.entries()) {
    const bytes = Buffer.from(JSON.stringify(whole));
    const isLong = bytes.length > VALUE_BYTES_MAX;
    const value = isLong
      ? `${bytes.toString("utf8", 0, VALUE_BYTES_MAX / 2)}… ${cut(bytes)}`
      : whole;
    room -= Buffer.byteLength(JSON.stringify([name, value]));
    if (room < 0) {
      const rest = values.slice(index);
      shown.push(["…", `${rest.length} more ${cut(Buffer.from(JSON.stringify(rest)))}`]);
      break;
    }
    shown.push([name, value]);
  }
  return Object.fromEntries(shown);
}

function cut(bytes: Buffer): string {
  return `(${digest(bytes)})${bytes.includes(NOT_COVERED) ? `, in part ${NOT_COVERED}` : ""}`;
}

export function digest(content: string | Uint8Array): string {
  return createHash("sha256").update(content).digest("hex").slice(0, 16);
}
