// Hides a test runner's fake timers from a task's own code, whose timers follow the run's time.

import { createHook } from "node:async_hooks";
import timers, { clearImmediate, clearTimeout, setImmediate, setTimeout } from "node:timers";
import promises, { setTimeout as delay, setImmediate as nextTurn } from "node:timers/promises";
import { ConfigurationError } from "../errors.js";
import { activeTask } from "../functions/context.js";

const CALLBACKS = { setTimeout, clearTimeout, setImmediate, clearImmediate };
/** The objects that fake timers patch, each with its real functions. */
const REAL = new Map<object, object>([
  [globalThis, CALLBACKS],
  [timers, CALLBACKS],
  [promises, { setTimeout: delay, setImmediate: nextTurn }],
]);

let runs = 0;
const restorers: (() => void)[] = [];

/** Applies until the returned function is called. Steps and the test still see the fakes. */
export function hideFakeTimers(): () => void {
  refuseFakeImports();
  runs++;
  for (const [owner, functions] of REAL) {
    for (const [name, real] of Object.entries(functions)) {
      const { value = real } = Object.getOwnPropertyDescriptor(owner, name) ?? {};
      if (value !== real) restorers.push(hide(owner, name, real));
    }
  }
  return () => {
    if (--runs === 0) for (const restore of restorers.splice(0)) restore();
  };
}

/** A getter, because a wrapper would be taken for the code that sets the timer. */
function hide(owner: object, name: string, real: unknown): () => void {
  const descriptor = Object.getOwnPropertyDescriptor(owner, name) as PropertyDescriptor;
  const get = () => (activeTask() ? real : descriptor.value);
  const set = (value: unknown) => Object.assign(descriptor, { value });
  Object.defineProperty(owner, name, { get, set });
  return () => {
    const isInstalled = Object.getOwnPropertyDescriptor(owner, name)?.get === get;
    if (isInstalled) Object.defineProperty(owner, name, descriptor);
  };
}

/** Node.js binds a module's exports at its first import, and has no other way to reach its timers. */
function refuseFakeImports(): void {
  const created = new Set<string>();
  const hook = createHook({ init: (_, type) => created.add(type) }).enable();
  clearTimeout(setTimeout(() => {}));
  clearImmediate(setImmediate(() => {}));
  hook.disable();
  if (created.has("Timeout") && created.has("Immediate")) return;
  throw new ConfigurationError(
    'fake timers were enabled before the first import of "node:timers", so no real ones are ' +
      'left; add `import "standfast"` to the top of the file that enables them',
  );
}
