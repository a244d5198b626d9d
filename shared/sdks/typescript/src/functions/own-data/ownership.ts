// Decides which objects are a task's own data.
//
// Each run of a task's code creates its objects again. So one that two runs have reached is shared,
// and so is the value of a variable around the task's function. Those are never looked into.

import { EventEmitter } from "node:events";
import { shared } from "../../copies.js";
import { isObject, kindOf } from "./kinds.js";

const excluded = shared("unrecorded", () => new WeakSet<object>());
/** By object, the only run that has reached it, or else `null`. */
const owners = shared("data owners", () => new WeakMap<object, symbol | null>());
/** The values of the variables outside tasks. Unlike `owners`, it does not grow with a second run. */
const outerValues = shared("outer values", () => new WeakSet<object>());

/**
 * Marks an object that is never stored, such as a client, a cache or a holder of secrets. An
 * approval does not show or cover it, and a replay does not restore a step's changes to it.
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

/** Whether an object belongs to its process. A step that needs one opens it on demand. */
export function isConnection(value: unknown): boolean {
  return isUnrecorded(value) || value instanceof EventEmitter || value instanceof EventTarget;
}

/** Whether an object has contents that can be read, compared and stored. */
export function isData(value: object): boolean {
  if (!kindOf(value) || isConnection(value) || value === process.env) return false;
  // By these properties, their specifications identify schemas and models.
  return !("~standard" in value || "specificationVersion" in value);
}

/** Notes the value of a variable that no run of a task has declared. */
export function markShared(value: unknown): void {
  if (!isObject(value)) return;
  owners.set(value, null);
  outerValues.add(value);
}

export function isOuterValue(value: object): boolean {
  return outerValues.has(value);
}

export function isShared(value: unknown): boolean {
  return owners.get(value as object) === null;
}

/** Notes that a run has reached an object. Returns whether it can still be that run's own. */
export function claim(value: object, run: symbol): boolean {
  const owner = owners.get(value);
  if (owner !== run) owners.set(value, owner === undefined ? run : null);
  return owner === undefined || owner === run;
}
