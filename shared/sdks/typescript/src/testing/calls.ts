// Follows the calls that a run's functions send, and counts the boundaries at which they can crash.

import { copy } from "../codec.js";
import { fingerprint } from "../functions/identity.js";
import type { CallMessage, SyncRequest, SyncResponse } from "../functions/protocol.js";
import { unpack } from "../values/unpack.js";
import type { Cost } from "../worker/costs.js";
import type { Recording } from "./scenario.js";

const NOW = fingerprint("value:now", null);
const RANDOM = [fingerprint("value:random", null), fingerprint("value:uuid", null)];

export interface StepId {
  task: string;
  step: string;
}

/** What is kept of a call. */
export interface KnownCall extends StepId {
  /** Its place among all calls of the run. */
  order: number;
  name: string;
  kind: CallMessage["kind"];
  estimate: Cost | undefined;
  /** A closure has none, but its claim may have an empty one. */
  hasInput: boolean;
  isCheckpoint: boolean;
  isDetached: boolean;
}

export function keyOf({ task, step }: StepId): string {
  return `${task}/${step}`;
}

/** Returns a call's handler, or the function of the task that it starts. */
export function calleeOf({ step }: CallMessage): string {
  return (step.with as { plan?: { function: string } })?.plan?.function ?? step.uses ?? "";
}

export class Calls {
  /** By `keyOf`. */
  readonly known = new Map<string, KnownCall>();
  /** The steps that have run the cleanup of a function. */
  readonly cleanups = new Map<string, StepId>();
  /** One before and one after each call. */
  boundaries = 0;
  /** By function, the length of its journal. */
  private readonly lengths = new Map<string, number>();

  constructor(
    private readonly recording: Recording,
    /** Random values by call. Runs that are compared share them. */
    private readonly values: Map<string, unknown>,
  ) {}

  get(task: string, step: string): KnownCall | undefined {
    return this.known.get(keyOf({ task, step }));
  }

  /** Returns a call whose value, if it has one, is the same in every run. */
  repeatable(task: string, call: CallMessage, now: number): CallMessage {
    const { id, args } = call.step;
    const withArgs = (args: unknown) => ({ ...call, step: { ...call.step, args } }) as CallMessage;
    if (call.fingerprint === NOW) return withArgs(new Date(now));
    if (!RANDOM.includes(call.fingerprint)) return call;
    return withArgs(this.values.getOrInsert(keyOf({ task, step: id }), args));
  }

  newIn(task: string, { calls = [] }: SyncRequest): CallMessage[] {
    return calls.filter(({ step }) => !this.get(task, step.id));
  }

  /** Notes a request that the engine has accepted. */
  note(sender: StepId, request: SyncRequest, { status, length, cleanup }: SyncResponse): void {
    if (status === "ended") return;
    for (const call of this.newIn(sender.task, request)) this.add(sender.task, call);
    const key = keyOf(sender);
    if (cleanup) this.cleanups.set(key, sender);
    this.boundaries += length - (this.lengths.get(key) ?? cleanup?.at ?? 0);
    this.lengths.set(key, length);
  }

  private add(task: string, message: CallMessage): void {
    const { step, kind, next_action } = message;
    const { recording, known } = this;
    const { id, join, checkpoint, args } = step;
    const name = calleeOf(message);
    const { estimate } = (step.cost ?? {}) as { estimate?: Cost };
    const isDetached = join === "none" && kind !== "continue";
    const call = { task, step: id, name, kind, isDetached, isCheckpoint: Boolean(checkpoint) };
    known.set(keyOf(call), { ...call, estimate, hasInput: args != null, order: known.size });
    this.boundaries++;
    if (isDetached) {
      const { input } = copy<{ input: unknown }>(args, "input");
      recording.started.push({ name, input: unpack(input, "input") });
    }
    if (!checkpoint) return;
    recording.checkpoints.push(String(checkpoint));
    recording.nextAction = next_action;
  }
}
