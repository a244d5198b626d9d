// Finds the code that a live object runs for its caller.

import { EventEmitter } from "node:events";
import { types } from "node:util";
import type { Closure } from "../../functions/captures.js";
import { isRecord } from "../../values/unpack.js";
import { entriesOf, fieldsOf, isObject } from "./kinds.js";
import { isUnrecorded, propertyOf } from "./liveness.js";

/** Bounds the search of one value, which may be a module's whole data set. */
const VALUES_MAX = 1000;

/** The original tools, by the `execute` functions that wrap them. */
export const wrappedTools = new WeakMap<object, { execute: Closure }>();

/** Returns the settings of an agent, which include its tools, callbacks and context. */
export function settingsOf(value: unknown): Record<string, unknown> | undefined {
  if (!isObject(value) || types.isProxy(value) || isUnrecorded(value)) return undefined;
  const isAgent = propertyOf(value, "version")?.value === "agent-v1";
  return isAgent ? Reflect.get(value, "settings") : undefined;
}

/** Whether a live value decides what the task does next, unlike a connection. */
export function isBehaviour(value: unknown): boolean {
  if (!isObject(value) || types.isProxy(value)) return false;
  return settingsOf(value) !== undefined || "specificationVersion" in value;
}

/** Yields the functions in collections, agents and event emitters, each with its holder. */
export function* callbacksIn(
  root: object,
  isLive: (value: object) => boolean,
): Iterable<[callback: Closure, holder: object]> {
  const queue = new Set([root]);
  let count = 0;
  for (const holder of queue) {
    for (const value of membersOf(holder, isLive)) {
      if (++count > VALUES_MAX && holder !== root) return;
      if (typeof value === "function") yield [value as Closure, holder];
      else if (isObject(value)) queue.add(value);
    }
  }
}

function membersOf(holder: object, isLive: (value: object) => boolean): Iterable<unknown> {
  if (types.isProxy(holder) || isUnrecorded(holder) || holder === process) return [];
  if (holder instanceof EventEmitter) {
    return holder.eventNames().flatMap((name) => holder.listeners(name));
  }
  if (holder instanceof EventTarget && !(holder instanceof AbortSignal)) {
    return new Map(fieldsOf(holder)).values();
  }
  if (isLive(holder)) return [settingsOf(holder)];
  if (Array.isArray(holder) || types.isSet(holder) || types.isMap(holder)) return holder.values();
  if (ArrayBuffer.isView(holder)) return [];
  const tool = isRecord(holder) && wrappedTools.get(propertyOf(holder, "execute")?.value);
  return tool ? [tool] : entriesOf(holder).values();
}
