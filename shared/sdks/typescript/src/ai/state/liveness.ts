// Tells data from live objects, such as connections, whose state belongs to their process.

import { EventEmitter } from "node:events";
import { types } from "node:util";
import { shared } from "../../copies.js";
import { classesOf } from "../../values/classes.js";
import { isRecord } from "../../values/unpack.js";
import { entriesOf, isObject, kindOf } from "./kinds.js";

/** The methods by which clients, pools, locks, tracers and agents are recognised. */
const CLIENT_METHODS = [
  ...["close", "end", "destroy", "dispose", "connect", "disconnect", "acquire", "release"],
  ...["query", "transaction", "request", "fetch", "send", "generate"],
];
const ASYNCHRONOUS = /\b(async|await|Promise|then|callback|__awaiter)\b|\[native code\]/;

const excluded = shared("unrecorded", () => new WeakSet<object>());
const asynchrony = new WeakMap<object, boolean>();

/**
 * Marks an object that is never stored, such as a client, a cache or a holder of secrets. An
 * approval does not show or cover it, and a replay does not restore a tool's changes to it.
 *
 * @example const context = { cart, pool: unrecorded(pool), keys: unrecorded({ stripe }) };
 */
export function unrecorded<T extends object>(value: T): T {
  if (!isObject(value)) throw new TypeError("unrecorded: expected an object");
  excluded.add(value);
  return value;
}

export function isUnrecorded(value: unknown): boolean {
  return excluded.has(value as object);
}

/** Whether an object is certainly not data. */
export function isOpaque(value: object): boolean {
  if (!kindOf(value) || excluded.has(value) || value === process.env) return true;
  // These properties identify schemas and models.
  return isEventSource(value) || "~standard" in value || "specificationVersion" in value;
}

/** Whether an instance has a typical method of a client, and does I/O. */
export function isClient(value: object): boolean {
  if (isRecord(value) || kindOf(value)?.name !== "Object") return false;
  if (!CLIENT_METHODS.some((name) => typeof propertyOf(value, name)?.value === "function")) {
    return false;
  }
  const fields = [...entriesOf(value).values()];
  return classesOf(value).some(isAsynchronous) || fields.some(isEventSource);
}

/** Whether a live object keeps data in memory all the same, like a library's cache or `Headers`. */
export function isContainer(value: object): boolean {
  if (typeof value === "function" || types.isProxy(value) || excluded.has(value)) return false;
  const methods = classesOf(value).flatMap((it) => Reflect.ownKeys(it));
  return methods.includes("has") || methods.includes(Symbol.iterator);
}

/** Whether a tool or the holder's class has `it.key ??= …` or `if (!it.key) it.key = …`. */
export function isSetOnDemand(holder: object, key: unknown, tool: object): boolean {
  if (typeof key !== "string" || !/^\w+$/.test(key)) return false;
  const field = `[\\w$.]*\\.${key}`;
  const pattern = new RegExp(`\\.${key}(\\?\\?|\\|\\|)=|if\\(!${field}\\)\\{?${field}=`);
  const code = [tool, ...classesOf(holder).map((it) => it.constructor)];
  return code.some((it) => pattern.test(String(it).replace(/\s/g, "")));
}

/** Finds an own or inherited property without running its getter. */
export function propertyOf(value: object, key: string): PropertyDescriptor | undefined {
  const owner = [value, ...classesOf(value)].find((it) => Object.hasOwn(it, key));
  return owner && Object.getOwnPropertyDescriptor(owner, key);
}

function isEventSource(value: unknown): boolean {
  return value instanceof EventEmitter || value instanceof EventTarget;
}

function isAsynchronous(prototype: object): boolean {
  if (!asynchrony.has(prototype)) {
    const members = Object.values(Object.getOwnPropertyDescriptors(prototype));
    const sources = members.map(({ value }) =>
      typeof value === "function" ? Function.prototype.toString.call(value) : "",
    );
    asynchrony.set(prototype, ASYNCHRONOUS.test(sources.join()));
  }
  return asynchrony.get(prototype) === true;
}
