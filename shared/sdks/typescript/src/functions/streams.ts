// Hands a stored model stream to its reader, and refuses a check that it would overtake.
//
// The reply is complete before the task receives it, so a check in the background cannot stop it.
// The text arrives in one turn and the rest in the next. A call from the first turn is a check, and
// the code has passed it if it does anything in the second.

import type { Call } from "./call.js";
import { misuse } from "./context.js";
import type { Execution } from "./execution.js";
import { SINCE } from "./versions.js";

/** The reader may have each part of a stream when its promise resolves. */
export interface Release {
  readonly text: Promise<unknown>;
  /** Tool calls, and the end. */
  readonly rest: Promise<unknown>;
}

export function releaseStream(execution: Execution, isAbortable: boolean): Release {
  if (execution.runtime < SINCE.streamTurns) {
    return { text: Promise.resolve(), rest: Promise.resolve() };
  }
  const [text, rest] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const madeIn = (turn: number) => execution.calls.all.filter((call) => call.turn === turn);
  const isCheck = (call: Call) =>
    call.spec.kind !== "value" &&
    call.spec.step.uses !== "signal" &&
    !call.isCancelled &&
    !call.result.hasLost;
  // An agent runs its tools whatever the reader does, unless a check can abort it.
  const passes = ({ spec }: Call) => isAbortable || !spec.target.startsWith("tool:");
  const releaseRest = (textTurn: number) => {
    const { turns } = execution;
    rest.resolve();
    execution.enqueueFirst(() => {
      const check = madeIn(textTurn).find(isCheck);
      if (!check) return;
      // In version 3, the stream waited for the check, which may have stopped it.
      const wasPaced = check.isRecorded && execution.runtime < SINCE.plainRaces;
      if (wasPaced) execution.reportMismatch(check.id, overtaken(check));
      else if (execution.ending || madeIn(turns).some(passes)) execution.fail(overtaken(check));
    });
  };
  execution.enqueue(() => {
    const { turns } = execution;
    text.resolve();
    execution.enqueueFirst(() => releaseRest(turns));
  });
  return { text: text.promise, rest: rest.promise };
}

function overtaken({ id }: Call): Error {
  return misuse(
    `the task went past the end of a model's stream without awaiting ${id}, which its reader had ` +
      "started. A task receives a reply only when it is complete, so a check in the background " +
      "cannot stop it. Await the check, or read and check the stream inside runStep()",
  );
}
