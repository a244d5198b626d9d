// Checks code against a recorded journal.

import { copy, decode } from "../codec.js";
import type { Conversation } from "../conversations/conversation.js";
import type { Result, TaskDefinition } from "../functions/definitions.js";
import { Driver, type FunctionHost } from "../functions/driver.js";
import type { Journal } from "../functions/protocol.js";
import { unpack } from "../values/unpack.js";
import { ReplayMismatch } from "./errors.js";
import { definitionOf, type Subject } from "./tasks.js";

/** Where the code stands at the end of the journal. `calls` are the IDs that it waits for. */
export type Replayed<Output> =
  { status: "completed"; output: Output } | { status: "waiting"; calls: string[] };

/**
 * Replays a journal from `Client.journal`, or its JSON text, without running any step. Rejects with
 * `ReplayMismatch` or the task's own error.
 */
export function replay<State, Message, Output>(
  conversation: Conversation<State, Message, Output>,
  recorded: Journal | string,
): Promise<Replayed<Output>>;
export function replay<Output>(
  task: TaskDefinition<never, Output>,
  recorded: Journal | string,
): Promise<Replayed<Result<Output>>>;
export async function replay(
  subject: Subject,
  recorded: Journal | string,
): Promise<Replayed<unknown>> {
  const task = definitionOf(subject);
  const journal = copy<Journal>(
    typeof recorded === "string" ? decode(recorded) : recorded,
    "journal",
  );
  const { entries, input, tenant, user, step = "main", runtime = 1, described = {} } = journal;
  if (journal.function !== task.name) {
    throw new TypeError(`journal: expected a run of ${task.name}, found ${journal.function}`);
  }
  const settled = new Set(entries.map((entry) => entry.step));
  const host: FunctionHost = {
    claim: { task: journal.task ?? "test", step, attempt: 2, input, tenant, user },
    signal: new AbortController().signal,
    isDraining: false,
    spareSlots: 0,
    handler: () => undefined,
    runCall: async () => undefined,
    async sync({ from, calls, missing, suspend }) {
      const changed = calls?.find(
        ({ step: { id }, fingerprint }) =>
          settled.has(id) || (described[id]?.fingerprint ?? fingerprint) !== fingerprint,
      );
      if (changed) throw new ReplayMismatch(changed.step.id, "changed");
      if (missing) throw new ReplayMismatch(missing, "missing");
      const status = suspend ? "ended" : "running";
      const { length } = entries;
      const page = { ...journal, runtime, length, delivered: length, entries: entries.slice(from) };
      return { ...page, status, run: 1, is_root: true };
    },
  };
  const driver = new Driver(host, task);
  const exit = await driver.run();
  if (typeof exit === "object" && "error" in exit) throw exit.error;
  const [missing] = driver.execution.expected;
  if (missing) throw new ReplayMismatch(missing, "missing");
  if (typeof exit === "object")
    return { status: "completed", output: unpack(copy(exit.output, "output"), "output") };
  return { status: "waiting", calls: [...driver.execution.pending.keys()] };
}
