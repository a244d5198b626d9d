// Runs a conversation's function as one turn: it reads the state, and saves the changes.

import { decode, Snapshot } from "../codec.js";
import { Permanent } from "../errors.js";
import { type CallSpec, outputOf, type StateBase } from "../functions/call.js";
import { requireTask } from "../functions/context.js";
import type { TaskBody } from "../functions/definitions.js";
import type { Execution } from "../functions/execution.js";
import { scope } from "../functions/operations.js";
import { patch } from "../functions/patches.js";
import type { JournalEntry, TurnKind, TurnOpening } from "../functions/protocol.js";
import { parseTaskInput } from "../functions/task-input.js";
import { nextIteration } from "../real-timers.js";
import { unpack } from "../values/unpack.js";
import { encodeState, initialState } from "./state.js";

/**
 * Takes the messages that have arrived during this turn, without waiting for any. They get no turns
 * of their own. The array is empty unless the conversation has `busy: "steer"`.
 */
export async function newMessages<Message = unknown>(): Promise<Message[]> {
  const { execution, prefix } = requireTask("newMessages");
  const { name, contract = { name } } = execution.definition;
  if (!execution.conversation?.steers) return [];
  const taken = await execution.call(prefix, turnCall("messages"));
  const messages: Message[] = [];
  for (const { number, message } of taken as { number: number; message: unknown }[]) {
    const input = { message: unpack(message, `${name}.message`) };
    const parsed = await scope(`message.${number}`, () => parseTaskInput(contract, input));
    messages.push((parsed as { message: Message }).message);
  }
  return messages;
}

/** Returns the key of the conversation whose turn is running. Pass it to the steps that need it. */
export function conversationKey(): string {
  return requireTurn("conversationKey").key;
}

export function requireTurn(callee: string): RunningTurn {
  const { conversation } = requireTask(callee).execution;
  if (conversation) return conversation;
  throw new Permanent(`${callee}() is only available in the function of app.conversation()`);
}

/** Surrounds a task's body with the calls that read and save the state. */
export function asTurn(
  name: string,
  initial: () => unknown,
  body: TaskBody<unknown, unknown>,
): TaskBody<unknown, unknown> {
  return async (input, context) => {
    const { execution } = requireTask(name);
    const { cleanup } = execution;
    const opening = await execution.call("", { ...turnCall("state"), read: (entry) => entry });
    const turn = new RunningTurn(execution, opening as JournalEntry, initial);
    execution.conversation = turn;
    // A stopped turn keeps its changes, which may describe side effects.
    if (cleanup) cleanup.lastAction = () => turn.save();
    let output: unknown;
    try {
      output = await body(input, context);
    } catch (error) {
      if (cleanup?.hasBegun !== false) throw error;
      turn.hasFailed = true;
      // This error had blocked the turn. Ending now would skip the cleanup, and so the save.
      await new Promise((resolve) => context.signal.addEventListener("abort", resolve));
      throw cleanup.error;
    }
    // Callbacks that are already due, such as `onFinish` of a stream, may still change the state.
    await execution.hold(nextIteration);
    if (!cleanup?.hasBegun) await turn.save();
    return output;
  };
}

export class RunningTurn {
  readonly key: string;
  readonly number: number;
  readonly steers: boolean;
  readonly state: unknown;
  /** The stored state, unless this turn starts with the initial one. */
  readonly base: StateBase | undefined;
  /** The message that has started the turn, once it is validated. */
  message: unknown;
  /** Lets an adapter add to the state. */
  readonly beforeSave: ((isStopped: boolean) => void)[] = [];
  /** Whether the code had thrown before the turn was stopped. */
  hasFailed = false;

  private readonly name: string;
  private saved: string | undefined;
  /** Whether a branch of the code was still waiting when the state was saved. */
  private mayChangeLater = false;

  constructor(
    private readonly execution: Execution,
    opening: JournalEntry,
    initial: () => unknown,
  ) {
    const { key, turn, steers, state } = outputOf(opening) as TurnOpening;
    this.name = execution.definition.name;
    this.key = key;
    this.number = turn;
    this.steers = steers;
    this.base = state ? { id: opening.step, state } : undefined;
    this.state = state ? unpack(structuredClone(state), "state") : initialState(this.name, initial);
  }

  /** Records the changes to the state. Only the first call has an effect. */
  async save(): Promise<void> {
    if (this.saved !== undefined) return;
    const { execution } = this;
    for (const amend of this.beforeSave) amend(execution.cleanup?.hasBegun ?? false);
    this.saved = encodeState(this.name, this.state);
    this.mayChangeLater = execution.hasPendingCalls;
    const changes = patch(this.base?.state, decode(this.saved));
    await execution.call("", turnCall("save", new Snapshot(changes, "state")));
  }

  /** Throws if a branch that the code did not await has changed the saved state. */
  checkSaved(): void {
    if (!this.mayChangeLater || this.snapshot() === this.saved) return;
    throw new Permanent(
      `the state of ${this.name} was changed after it had returned, which would not be saved; ` +
        "add `await`, and replace forEach(async …) with Promise.all(items.map(…))",
    );
  }

  private snapshot(): string | undefined {
    try {
      return encodeState(this.name, this.state);
    } catch {
      return undefined; // The state only has to be valid when it is saved.
    }
  }
}

function turnCall(kind: TurnKind, args: Snapshot | null = null): CallSpec {
  const step = { args };
  return { name: `turn.${kind}`, target: `turn:${kind}`, kind: "value", fields: { kind }, step };
}
