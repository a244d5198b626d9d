// Stores what a model or tool has thrown with its step's failure, and throws it again in the task.

import { deflateRawSync, inflateRawSync } from "node:zlib";
import * as ai from "ai";
import { decode } from "../codec.js";
import type { CallFailed } from "../errors.js";
import * as errors from "../errors.js";
import { type Class, Classes } from "../functions/own-data/classes.js";
import { applyEdit } from "../functions/own-data/kinds.js";
import { type Patch, tooLarge } from "../functions/own-data/patch.js";
import { ERROR_HEADERS_BYTES_MAX, storedHeaders } from "../models/headers.js";
import { classesOf } from "../values/classes.js";
import {
  addFailure,
  classOfThrown,
  isError,
  noteClass,
  type ThrownClass,
} from "../values/error-classes.js";
import { errorData } from "../values/error-data.js";
import { isRecord, unpack } from "../values/unpack.js";
import { jsonOf } from "./results.js";

export { isError };

/** A failure's data holds 15 KiB, including the error's own fields. */
const DATA_BYTES_MAX = 15_000;
const CAUSES_MAX = 3;
/** The part of a message that is kept if the whole does not fit. */
const SHORT_MESSAGE_CHARS = 2000;

const ERRORS = [...Object.values(ai), ...Object.values(errors)].filter(
  (it) => Object(it).prototype instanceof Error,
) as Class[];

type Thrown = StoredError | { value: unknown };

interface StoredError {
  /** The class and its ancestors, as far as they can be found. */
  classes: string[];
  /** Set if its own class is not among those. */
  unlisted?: ThrownClass | undefined;
  name: string;
  message: string;
  /** The registered symbols by which the AI SDK's `isInstance` recognises an error. */
  markers: string[];
  /** JSON, without credentials. */
  fields?: string | undefined;
  headers?: object | undefined;
  cause?: Thrown | undefined;
}

export interface StoredFailure {
  thrown: Thrown;
  changes?: Patch | undefined;
}

/** Adds the errors of this SDK and of the AI SDK to the classes that an application has listed. */
export function classesWith(listed: readonly Class[]): Classes {
  return new Classes([...listed, ...ERRORS]);
}

export function describeThrown(error: unknown, classes: Classes, depth = 0): Thrown {
  if (!isError(error)) {
    // The model receives a thrown value whole, but not its cause.
    return { value: jsonOf(depth === 0 || typeof error !== "object" ? error : null) };
  }
  const { name, message, cause } = error;
  const {
    $typescript: _,
    responseHeaders,
    ...fields
  } = error as unknown as Record<string, unknown>;
  const symbols = Object.getOwnPropertySymbols(error).map((it) => Symbol.keyFor(it) ?? "");
  const hasCause = cause !== undefined && depth < CAUSES_MAX;
  const markers = symbols.filter((it) => it.startsWith("vercel.ai."));
  // A provider may have its own copy of the AI SDK's classes.
  const isKnown = markers.length > 0 || error instanceof DOMException;
  const nameOf = (it: object) => (isKnown ? it.constructor.name : classes.nameOf(it));
  return {
    classes: classesOf(error).flatMap((it) => nameOf(it) ?? []),
    unlisted: nameOf(Object.getPrototypeOf(error)) ? undefined : classOfThrown(error),
    name: String(name),
    message: String(message),
    markers,
    fields: errorData(fields)?.json,
    headers: isRecord(responseHeaders)
      ? safeHeaders(responseHeaders, ERROR_HEADERS_BYTES_MAX)
      : undefined,
    cause: hasCause ? describeThrown(cause, classes, depth + 1) : undefined,
  };
}

/**
 * Adds a record to the error that fails a step. It is compressed, as a failure has little room,
 * and as the model must receive the message exactly, whereas other data is redacted.
 */
export function attach<T extends object>(carrier: T, { thrown, changes }: StoredFailure): T {
  Reflect.deleteProperty(carrier, "$typescript");
  const room = DATA_BYTES_MAX - Buffer.byteLength(errorData(carrier)?.json ?? "");
  let text = "";
  for (const record of [
    { thrown, changes },
    { thrown: shortened(thrown), changes },
    { thrown: shortened(thrown), changes: changes && tooLarge(changes) },
  ]) {
    text = deflateRawSync(JSON.stringify(record, withoutBigints)).toString("base64");
    if (text.length <= room) break;
  }
  return Object.assign(carrier, { $typescript: text });
}

/** Returns `undefined` if no code threw, as after a timeout, or if an older release stored it. */
export function storedFailure({ data }: CallFailed): StoredFailure | undefined {
  const text = data.$typescript;
  if (typeof text !== "string" || !/^[\w+/=]+$/.test(text)) return undefined;
  return JSON.parse(inflateRawSync(Buffer.from(text, "base64")).toString());
}

export function rebuild(thrown: Thrown, classes: Classes, failure: CallFailed): unknown {
  if ("value" in thrown) return thrown.value;
  const { name, message, markers, fields = "{}", headers, cause } = thrown;
  if (thrown.classes.includes("DOMException")) return new DOMException(message, name);
  const error = new Error(message, cause && { cause: rebuild(cause, classes, failure) });
  const found = thrown.classes.find((it) => classes.prototypeOf(it)) ?? "Error";
  Object.setPrototypeOf(error, classes.prototypeOf(found) as object);
  const set: [unknown, unknown][] = Object.entries(unpack<object>(decode(fields), "error"));
  if (headers) set.push(["responseHeaders", headers]);
  if (error.name !== name) set.push(["name", name]);
  for (const marker of markers) set.push([Symbol.for(marker), true]);
  applyEdit(error, { drop: [], set });
  return thrown.unlisted ? noteClass(error, thrown.unlisted, failure) : error;
}

/** A model or tool may also throw a value that is no error, which stays as it is. */
export function asFailure(error: unknown, failure: Error & Partial<CallFailed>): unknown {
  return isError(error) ? addFailure(error, failure) : error;
}

export function safeHeaders(headers: object, bytesMax?: number): Record<string, string> {
  return Object.fromEntries(storedHeaders(Object.entries(headers), bytesMax));
}

function shortened(thrown: Thrown): Thrown {
  const cut = (text: string) => text.slice(0, SHORT_MESSAGE_CHARS);
  if ("value" in thrown) return { value: cut(JSON.stringify(thrown.value, withoutBigints)) };
  const fields = Object.entries(JSON.parse(thrown.fields ?? "{}"));
  const small = fields.filter(([, value]) => JSON.stringify(value).length < 200);
  const rest = { message: cut(thrown.message), fields: JSON.stringify(Object.fromEntries(small)) };
  const unlisted = thrown.unlisted && { names: thrown.unlisted.names, problem: "it is too large" };
  return { ...thrown, ...rest, unlisted, cause: undefined };
}

function withoutBigints(_: string, value: unknown): unknown {
  return typeof value === "bigint" ? String(value) : value;
}
