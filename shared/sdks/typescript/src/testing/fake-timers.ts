// Refuses fake timers that have taken the place of the real ones, which a run needs.

import { ConfigurationError } from "../errors.js";
import { clearTimeout, setTimeout } from "../real-timers.js";

/** Node.js binds a module's exports at its first import, and has no other way to reach its timers. */
export function refuseFakeImports(): void {
  const timer = setTimeout(() => {});
  clearTimeout(timer);
  // A real timer converts to its ID, and a mock of `node:test` does not.
  if (Symbol.toPrimitive in Object(timer)) return;
  throw new ConfigurationError(
    'fake timers were enabled before the first import of "node:timers", so no real ones are ' +
      'left; add `import "standfast"` to the top of the file that enables them',
  );
}
