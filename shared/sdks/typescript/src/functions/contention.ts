// Functions that share a limiter or a queue in one process.
//
// Code that is suspended or discarded never reaches its `finally` blocks, so it keeps any permit
// that it holds. It is unwound only when another function seems to be waiting for it.

import { Permanent } from "../errors.js";
import { afterMicrotasks } from "./activity.js";
import { executions, runOutsideTask } from "./context.js";
import type { TaskDefinition } from "./definitions.js";
import type { Execution } from "./execution.js";
import type { PromiseNode } from "./promises.js";

/** Bound the discarded code that is kept in case it holds a permit. */
const DISCARDED_MAX = 256;
const DISCARDED_BYTES_MAX = 8 << 20;

/** The tasks whose code has resumed, or was resumed by, another function. */
const sharing = new WeakSet<TaskDefinition>();
const doubts = new WeakMap<Execution, { id: string; ends: PromiseNode[]; taker: Execution }[]>();
/** With their sizes, oldest first. */
const discarded = new Map<Execution, number>();
let discardedBytes = 0;

export function isSharing(definition: TaskDefinition): boolean {
  return sharing.has(definition);
}

/** Notes discarded code that is still waiting. */
export function retain(execution: Execution): void {
  if (discarded.has(execution)) return;
  const { bytes } = execution;
  discarded.set(execution, bytes);
  discardedBytes += bytes;
  if (isSharing(execution.definition)) afterMicrotasks(() => unwind(execution));
  for (const oldest of discarded.keys()) {
    if (discarded.size <= DISCARDED_MAX && discardedBytes <= DISCARDED_BYTES_MAX) break;
    forget(oldest);
  }
}

/** Unwinds the code that may hold what a function waits for: of related tasks, or else of all. */
export function relieve({ definition }: Execution, isUrgent: boolean): void {
  const mayHold = (other: Execution) =>
    isUrgent || other.definition.name === definition.name || isSharing(other.definition);
  for (const other of [...executions]) if (other.isSuspended && mayHold(other)) other.discard();
  for (const other of [...discarded.keys()]) if (mayHold(other)) unwind(other);
}

/**
 * Called when one function's code settles a promise of another. That is fine for a permit. If it
 * is the result of a call, a shared queue ran the taker's callback in the giver's context.
 */
export function checkHandover(
  giver: Execution,
  taker: Execution,
  promise: Promise<unknown>,
  isCallback: boolean,
): void {
  sharing.add(giver.definition).add(taker.definition);
  const { floatingCall } = giver;
  if (floatingCall === undefined) return;
  const { actions } = taker;
  let isPermit = false;
  runOutsideTask(() =>
    promise.then(
      (value) => {
        isPermit = [value]
          .flat()
          .some((it) => [undefined, true].includes(it as never) || isRelease(it));
      },
      () => {},
    ),
  );
  afterMicrotasks(() => {
    if (giver.activity.settlements > 0) return;
    const isUsed = taker.actions > actions || taker.activity.isBusy;
    if (isCallback || !isPermit || !isUsed) refuseMixedContext(floatingCall.id, giver, taker);
    else {
      const earlier = (doubts.get(giver) ?? []).filter(
        ({ ends }) => !ends.some((it) => it.wasRead),
      );
      doubts.set(giver, [...earlier, { ...floatingCall, taker }]);
    }
  });
}

/** A result of `undefined` looks like a permit, until its function returns without awaiting it. */
export function checkDoubtfulHandovers(giver: Execution): void {
  const doubt = doubts.get(giver)?.find(({ ends }) => !ends.some((it) => it.wasRead));
  if (doubt) refuseMixedContext(doubt.id, giver, doubt.taker);
}

/** Fails two functions, because a call of `owner` was made in the context of `caller`. */
export function refuseMixedContext(call: string, caller: Execution, owner: Execution): void {
  const error = new Permanent(
    `task ${owner.task} made the call ${call} in the context of task ${caller.task}, so it cannot ` +
      "be replayed. A queue that tasks share must keep each callback's context: wrap the callback " +
      "in AsyncResource.bind(), use p-limit 5 or newer, or set `concurrency` on the step",
  );
  caller.fail(error);
  owner.fail(error);
}

function isRelease(value: unknown): boolean {
  return typeof value === "function" || typeof Object(value).release === "function";
}

function unwind(execution: Execution): void {
  forget(execution);
  execution.unwind();
}

function forget(execution: Execution): void {
  discardedBytes -= discarded.get(execution) ?? 0;
  discarded.delete(execution);
}
