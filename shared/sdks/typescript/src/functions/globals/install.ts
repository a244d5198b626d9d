// Replaces globals with functions that serve a task's own code, and pass all other calls on.

import { syncBuiltinESMExports } from "node:module";
import { shared } from "../../copies.js";
import { setImmediate } from "../../real-timers.js";
import { activeTask, type TaskScope } from "../context.js";
import { CLOCKS } from "./clocks.js";
import { COMBINATORS } from "./combinators.js";
import { RANDOMNESS } from "./randomness.js";
import { TIMERS } from "./timers.js";

// biome-ignore lint/suspicious/noExplicitAny: each replacement declares its own parameters
type Callable = (...args: any[]) => unknown;

export interface Replacement {
  /** Returns the object that has the function. Fake timers can replace that object too. */
  owner(): object | undefined;
  name: string;
  /** Serves a call from task code. `original` makes the call that it replaces. */
  inTask?(scope: TaskScope, args: Parameters<Callable>, original: Callable): unknown;
  /** Takes the place of `inTask` for a function that needs more than that. */
  wrap?(original: Callable): Callable;
}

const ALL = [...CLOCKS, ...RANDOMNESS, ...TIMERS, ...COMBINATORS];
const installed = shared("replaced globals", () => new WeakSet<object>());

let isScheduled = false;

/**
 * Replaces them again before any turn that is requested later, because a test runner may have put
 * its fakes on top. The functions that start in one iteration of the event loop share that work.
 */
export function replaceGlobalsSoon(): void {
  if (isScheduled) return;
  isScheduled = true;
  setImmediate(() => {
    isScheduled = false;
    replaceGlobals();
  });
}

export function replaceGlobals(): void {
  let hasChanged = false;
  for (const replacement of ALL) {
    const { name, wrap } = replacement;
    const owner = replacement.owner();
    const original: unknown = owner && Reflect.get(owner, name);
    if (!owner || typeof original !== "function") continue;
    if (installed.has(original)) continue;
    const value = wrap?.(original as Callable) ?? forTasks(original as Callable, replacement);
    const { enumerable = false } = Object.getOwnPropertyDescriptor(owner, name) ?? {};
    installed.add(value);
    const field = { value, enumerable, writable: true, configurable: true };
    hasChanged = Reflect.defineProperty(owner, name, field) || hasChanged;
  }
  if (hasChanged) syncBuiltinESMExports();
}

/** Returns the names of an object's functions that are replaced. */
export function replacedIn(object: object): string[] {
  return ALL.filter(({ owner }) => owner() === object).map(({ name }) => name);
}

/** A proxy keeps the function's name and properties, such as the hook of `util.promisify`. */
function forTasks(original: Callable, { inTask }: Replacement): Callable {
  return new Proxy(original, {
    apply(target, self, args) {
      const scope = activeTask();
      if (!scope) return Reflect.apply(target, self, args);
      return inTask?.(scope, args, (...given) => Reflect.apply(target, self, given));
    },
  });
}
