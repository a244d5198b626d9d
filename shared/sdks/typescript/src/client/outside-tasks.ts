// Keeps a task's own code from sending requests, which every replay would repeat.

import { activeTask, misuse } from "../functions/context.js";

/** Requests that share a batch or a stream must call this before they join it. */
export function refuseInTask(): void {
  if (!activeTask()) return;
  throw misuse(
    "a task's own code cannot use a client, because every replay would repeat the request; make " +
      "it in app.step() or runStep(). To start an app.task(), call its own start()",
  );
}
