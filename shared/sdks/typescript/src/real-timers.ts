// The runtime's own timers. Module bindings would follow a test runner's fakes, so these are copies.

import * as timers from "node:timers";

export const { setTimeout, clearTimeout, setInterval, clearInterval, setImmediate } = timers;

/** Resolves after the event loop's next poll for I/O. */
export function nextIteration(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve));
}
