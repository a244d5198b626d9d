// Finds the work that the application starts without awaiting it, whatever that work waits for.

import { codeOf } from "../ai/state/readers.js";
import { isApplicationFile } from "../ai/state/scripts.js";
import type { Closure } from "./captures.js";
import { type CallSite, framesBelow, isApplication } from "./frames.js";
import type { PromiseNode } from "./promises.js";
import { groupEnd } from "./source.js";

/** Enough to get from an async hook to the code that has set a timer. */
const TIMER_FRAMES_MAX = 12;
const TIMER_MODULE = /^node:(internal\/)?timers/;

/** Something that began in reaction to a stream's delta. */
export interface Work {
  readonly subject: string;
  isRunning(): boolean;
  /** Whether it is known to run beside the stream's reader. */
  isDetached(): boolean;
  /** Whether the code has never waited for its end. Ask when the function returns. */
  isAbandoned(): boolean;
}

/** An async function that the application has called, or a callback that it has chained. */
export function promiseWork(node: PromiseNode, frame: CallSite): Work {
  const readers = [...node.readers];
  node.allReaders = readers;
  // V8 reports the wrapper of an awaited value as a child of the awaiting function's promise.
  const isUnread = () =>
    readers.every((it) => it.kind === "unknown" && !it.isChained && it.wasRead);
  return {
    subject: `${frame.getFunctionName() ?? "a function"} in ${frame.getFileName()}`,
    isRunning: () => !node.isSettled,
    isDetached: isUnread,
    isAbandoned: isUnread,
  };
}

/** A wait for a signal, which may also be in a race with the next delta. */
export function signalWork(node: PromiseNode, subject: string): Work {
  const isRunning = () => !node.isSettled;
  return { subject, isRunning, isDetached: () => node.isFloating, isAbandoned: isRunning };
}

/** The timer that is being set, if the application sets it. One that it clears is a watchdog. */
export function timerWork(timer: object): Work | undefined {
  const frames = framesBelow(timerWork, TIMER_FRAMES_MAX);
  const isTimer = (frame: CallSite) => TIMER_MODULE.test(frame.getFileName() ?? "");
  const setter = frames.slice(frames.findIndex(isTimer)).find((it) => !isTimer(it));
  if (!setter || !isApplication(setter)) return undefined;
  const isSet = () => Reflect.get(timer, "_onTimeout") !== null;
  const subject = `a timer in ${setter.getFileName()}`;
  return { subject, isRunning: isSet, isDetached: () => false, isAbandoned: isSet };
}

const stoppable = new WeakMap<Closure, boolean>();

/** Whether a task has a `for await` loop with a condition that other work can change. */
export function hasStoppableReader(task: Closure): boolean {
  const result = stoppable.get(task) ?? codeOf(task, isApplicationFile).some(hasStoppableLoop);
  stoppable.set(task, result);
  return result;
}

function hasStoppableLoop(tokens: string[]): boolean {
  return tokens.some((token, at) => {
    if (token !== "for" || tokens[at + 1] !== "await") return false;
    const loop = tokens.slice(at, groupEnd(tokens, groupEnd(tokens, at + 2)));
    const declared = loop.flatMap((it, index) =>
      /^(const|let|var)$/.test(it) ? loop.slice(index + 1, groupEnd(loop, index + 1)) : [],
    );
    return loop.some((it, index) => {
      if (it !== "if") return false;
      const end = groupEnd(loop, index + 1);
      // A condition on the delta itself needs no other work.
      return !loop.slice(index, end).some((name) => /^\w/.test(name) && declared.includes(name));
    });
  });
}
