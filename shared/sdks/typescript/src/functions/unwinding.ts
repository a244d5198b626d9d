// Frees the permits that waiting code holds in a limiter which the tasks of a process share.
//
// Code that is suspended or discarded never reaches its `finally` blocks. It is unwound only when
// another function is stalled, because unwinding runs its `catch` blocks too.

import { setImmediate } from "../real-timers.js";
import { executions } from "./context.js";
import type { TaskDefinition } from "./definitions.js";
import type { Execution } from "./execution.js";

/** Bound the discarded code that is kept in case it holds a permit. */
const DISCARDED_MAX = 256;
const DISCARDED_BYTES_MAX = 8 << 20;

/** The tasks whose code has continued in the turn of another function, or has let one continue. */
export const sharing = new WeakSet<TaskDefinition>();
/** With their sizes, oldest first. */
const discarded = new Map<Execution, number>();
let discardedBytes = 0;

/** Notes discarded code that is still waiting. */
export function retain(execution: Execution): void {
  if (discarded.has(execution)) return;
  const { bytes } = execution;
  discarded.set(execution, bytes);
  discardedBytes += bytes;
  if (sharing.has(execution.definition)) setImmediate(() => unwind(execution));
  for (const oldest of discarded.keys()) {
    if (discarded.size <= DISCARDED_MAX && discardedBytes <= DISCARDED_BYTES_MAX) break;
    forget(oldest);
  }
}

/** Unwinds the code that may hold what a function waits for: of related tasks, or else of all. */
export function relieve({ definition }: Execution, isUrgent: boolean): void {
  const mayHold = (other: Execution) =>
    isUrgent || other.definition.name === definition.name || sharing.has(other.definition);
  for (const other of [...executions]) if (other.isSuspended && mayHold(other)) other.discard();
  for (const other of [...discarded.keys()]) if (mayHold(other)) unwind(other);
}

/** Returns the other code in this process that can be holding a permit. */
export function possibleHolders(execution: Execution): Set<Execution> {
  return new Set([...executions, ...discarded.keys()].filter((it) => it !== execution));
}

/** Unwinds and removes the holders that are no longer running. */
export function releaseIdle(holders: Set<Execution>): void {
  for (const other of holders) {
    if (other.isSuspended) other.discard();
    if (discarded.has(other)) unwind(other);
    if (other.isDiscarded) holders.delete(other);
  }
}

export function unwind(execution: Execution): void {
  forget(execution);
  execution.unwind();
}

function forget(execution: Execution): void {
  discardedBytes -= discarded.get(execution) ?? 0;
  discarded.delete(execution);
}
