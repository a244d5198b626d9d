// Runs task code one event at a time, so that the order of its calls depends on the events alone.

import { shared } from "../copies.js";
import { setImmediate } from "../real-timers.js";
import type { Execution } from "./execution.js";

const state = shared("turn", () => ({ owner: undefined as Execution | undefined }));

/** Returns the function whose turn is running. Code that continues after I/O runs in none. */
export function turnOwner(): Execution | undefined {
  return state.owner;
}

/**
 * Runs an event, and resolves when the code has finished reacting to it. Between two adjacent
 * immediates, the event loop runs all microtasks and `nextTick` callbacks, and nothing else.
 */
export function runTurn(owner: Execution, event: () => void, onEnd: () => void): Promise<void> {
  return new Promise((resolve) => {
    setImmediate(() => {
      state.owner = owner;
      event();
    });
    setImmediate(() => {
      state.owner = undefined;
      resolve();
      onEnd();
    });
  });
}
