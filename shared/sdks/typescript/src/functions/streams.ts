// Paces stored model streams, so that a check in the background can stop its reader.
//
// The next delta is handed over when the function is idle and the calls that the last one caused
// have settled. The journal orders their results, so a replay stops at the same delta. Any other
// background work that a delta has started, and that the stream overtakes, causes a warning.

import { setTimeout } from "node:timers";
import { types } from "node:util";
import { afterMicrotasks } from "./activity.js";
import { hasStoppableReader, signalWork, type Work } from "./background.js";
import type { Call, Receiver } from "./call.js";
import { type Closure, LOCAL_SCOPE, scopesOf } from "./captures.js";
import { activeAttempt, runOutsideTask } from "./context.js";
import type { Execution } from "./execution.js";
import { IS_BUNDLED, LIBRARY } from "./frames.js";
import { enteredFunctions, type PromiseNode } from "./promises.js";
import { Result } from "./result.js";
import { sourceOf } from "./source.js";
import { SINCE } from "./versions.js";

/** Code that makes more calls in sequence may be a loop that ends only with the stream. */
const ROUNDS_MAX = 100;
/**
 * After this many waits in a row, a stream hands over more and more deltas before each one. Code
 * that starts a check whenever none is running would otherwise pay for one per delta.
 */
const STREAK_MAX = 8;
/** The last events of a stream may have no text, so a reader has to see its check end earlier. */
const TAIL_DELTAS = 8;
/** Node's own streams pass a delta on with `nextTick`, so a reaction outlasts its turn. */
const REACTION_TICKS = 8;
const UNRECORDED = "a timer or I/O that its reader started";
/** A closure that holds up a stream for this long may itself be waiting for that stream. */
const STALL_MS = 10_000;
const LONG = ["approval", "input", "signal", "task", "timer"];

let hasWarnedOfBundle = false;

/** The calls that a delta has caused. */
class Reaction {
  isOpen = true;
  calls: Call[] = [];
  /** Those that a stream does not wait for. */
  readonly long: Call[] = [];
  /** Its timers and I/O, with the application's async functions that began them. */
  readonly waits: { node: PromiseNode; callers: PromiseNode[] }[] = [];
  readonly work: Work[] = [];
  /** The journal positions at which it has made calls. */
  readonly rounds = new Set<number>();
  /** The number of deltas after which the stream waits for its calls. */
  due: number | undefined;
}

interface Stream {
  readonly number: number;
  readonly length: number;
  /** Whether tool calls follow the paced deltas. The reader receives those all at once. */
  readonly hasTail: boolean;
  readonly signal: AbortSignal | undefined;
  /** The reactions to other streams that this one is part of. */
  readonly outer: readonly Reaction[];
  reaction: Reaction;
  position: number;
  resumedAt: number;
  streak: number;
}

/** Resolves when the reader may receive the next delta, or the end of the stream. */
export type Pace = () => Promise<unknown> | undefined;

export class Streams {
  /** The reactions that the running code is part of. */
  causes: readonly Reaction[] = [];
  /** The receivers of the background calls that a stream could not wait for. */
  readonly overtaken = new WeakSet<Receiver>();
  private readonly waiting = new Map<Stream, Result>();
  private readonly callCauses = new WeakMap<Call, readonly Reaction[]>();
  /** The work that a stream has passed, which may be that of the reader itself. */
  private readonly passed = new Set<Work>();
  /** The reaction to a stream's unpaced end, until the code is idle. */
  private tail: { work: Work[]; hasTools: boolean; signal: Stream["signal"] } | undefined;
  private stall: NodeJS.Timeout | undefined;
  private count = 0;
  private hasWarned = false;

  constructor(private readonly execution: Execution) {}

  get canAdvance(): boolean {
    return this.next() !== undefined;
  }

  /** Whether the running code reacts to a stream, and its background work is of interest. */
  get isWatching(): boolean {
    return !this.hasWarned && (this.causes.length > 0 || this.tail !== undefined);
  }

  /** Begins a stream with `length` paced deltas, unless the journal was recorded without pacing. */
  open(length: number, signal: AbortSignal | undefined, hasTail: boolean): Pace | undefined {
    const { execution, causes: outer } = this;
    if (execution.runtime < SINCE.pacedStreams) return undefined;
    if (this.count === 0) execution.returnChecks.push(() => this.checkPassed());
    if (IS_BUNDLED && !hasWarnedOfBundle) {
      hasWarnedOfBundle = true;
      execution.warn(
        "this SDK is bundled, so it cannot report every background check that a model's stream " +
          "overtakes; await such checks, or keep packages out of the bundle",
      );
    }
    const progress = { reaction: new Reaction(), position: 0, resumedAt: 0, streak: 0 };
    const stream = { number: ++this.count, length, hasTail, signal, outer, ...progress };
    this.enter([...outer, stream.reaction]);
    return () => {
      // A step that reads the stream would wait for itself.
      if (stream.position > length || activeAttempt() || execution.isDiscarded) return undefined;
      const result = new Result(undefined, () => {});
      this.waiting.set(stream, result);
      execution.onAction();
      return result.promise;
    };
  }

  /** Attributes the calls of the turn that follows to these reactions. */
  enter(reactions: readonly Reaction[] = []): void {
    if (this.count === 0) return;
    const causes = reactions.filter(({ isOpen }) => isOpen);
    const leave = (ticks: number) => {
      if (this.causes !== causes) return;
      if (ticks > 0) afterMicrotasks(() => leave(ticks - 1));
      else this.causes = [];
    };
    this.causes = causes;
    if (causes.length > 0) leave(REACTION_TICKS);
  }

  beforeResult(call: Call): void {
    this.enter(this.callCauses.get(call));
  }

  noteCall(call: Call): void {
    if (this.tail && call.spec.target.startsWith("tool:")) this.tail.hasTools = true;
    if (this.causes.length === 0) return;
    const { uses = "", approval } = call.spec.step;
    const isLong = LONG.includes(uses) || approval || mayAwaitReader(call.spec.closure);
    this.callCauses.set(call, this.causes);
    for (const reaction of this.causes) {
      (isLong ? reaction.long : reaction.calls).push(call);
      reaction.isOpen &&= reaction.rounds.add(this.execution.position).size <= ROUNDS_MAX;
    }
  }

  noteUnrecorded(node: PromiseNode): void {
    if (this.causes.length === 0) return;
    const callers = enteredFunctions().filter(({ site = "" }) => !LIBRARY.test(site));
    for (const reaction of this.causes) reaction.waits.push({ node, callers });
  }

  noteSignal(name: string, node: PromiseNode): void {
    if (this.causes.length > 0) this.noteWork(signalWork(node, name));
  }

  noteWork(work: Work | undefined): void {
    if (work) for (const reaction of [...this.causes, this.tail]) reaction?.work.push(work);
  }

  /** Hands over one delta. The code must be idle. Returns false if no stream can continue. */
  advance(): boolean {
    this.closeTail();
    const stream = this.next();
    if (!stream) {
      if (this.waiting.size > 0) this.stall ??= this.watchStall();
      return false;
    }
    this.stall?.close();
    this.stall = undefined;
    const result = this.waiting.get(stream) as Result;
    this.waiting.delete(stream);
    if (!this.isBusy(stream.reaction)) this.endReaction(stream);
    if (++stream.position > stream.length) {
      stream.reaction.isOpen = false;
      if (stream.hasTail) this.tail = { work: [], hasTools: false, signal: stream.signal };
    }
    this.enter([...stream.outer, stream.reaction]);
    this.execution.turn(() => result.resolve(undefined));
    return true;
  }

  rejectAll(error: unknown): void {
    for (const result of this.waiting.values()) result.reject(error);
    this.waiting.clear();
  }

  /** The latest stream goes first, because it may belong to the check of an earlier one. */
  private next(): Stream | undefined {
    // An agent that the code has left behind must not proceed to its tools.
    if (this.waiting.size === 0 || this.execution.ending) return undefined;
    const streams = [...this.waiting.keys()].sort((one, other) => other.number - one.number);
    return streams.find((stream) => {
      if (stream.signal?.aborted || !this.isBusy(stream.reaction)) return true;
      stream.reaction.due ??= stream.position + leadOf(stream);
      return stream.position < stream.reaction.due;
    });
  }

  private isBusy(reaction: Reaction): boolean {
    reaction.calls = reaction.calls.filter((call) => this.isPending(call));
    return reaction.isOpen && reaction.calls.length > 0;
  }

  private isPending(call: Call): boolean {
    const { pending, unmatched } = this.execution.calls;
    return !call.isCancelled && (pending.get(call.id) === call || unmatched.has(call));
  }

  private endReaction(stream: Stream): void {
    if (stream.reaction.due !== undefined) stream.resumedAt = stream.position;
    this.close(stream.reaction);
    // A function that starts before the first delta may be the reader.
    this.pass(stream.reaction.work, stream.position > 0);
    stream.reaction = new Reaction();
  }

  /** Reports the background work that is left of a reaction. */
  private close(reaction: Reaction): void {
    const left = [...reaction.calls, ...reaction.long].filter((call) => {
      const { uses, join } = call.spec.step;
      const isWork = uses !== "signal" && join !== "none";
      return isWork && this.isPending(call) && call.receiver.node?.isFloating;
    });
    for (const call of left) {
      if (reaction.long.includes(call)) this.overtaken.add(call.receiver);
      this.warn(call.id || call.name);
    }
    const waits = reaction.waits.map(({ node, callers }) => {
      const isRunning = () => node.isWanted;
      const isDetached = () => callers.some((it) => it.isFloating);
      return { subject: UNRECORDED, isRunning, isDetached, isAbandoned: isRunning };
    });
    this.pass(waits, true);
    reaction.isOpen = false;
  }

  /** Unless an agent runs the tools, the reader may start them itself and await them later. */
  private closeTail(): void {
    if (!this.tail) return;
    const { work, hasTools, signal } = this.tail;
    this.tail = undefined;
    const running = work.filter((it) => it.isRunning());
    const [first] = running;
    if (!first) return;
    this.pass(running, hasTools);
    // Such work is a check if it can end the reader's loop, or if it aborts the request.
    const task = this.execution.definition.contract?.body as Closure | undefined;
    if (!hasTools && task && hasStoppableReader(task)) this.warn(first.subject);
    signal?.addEventListener("abort", () => {
      const check = running.find((it) => it.isRunning());
      if (check && !hasTools) this.warn(check.subject);
    });
  }

  /** Notes that a stream continues without this work. `isStrict` allows no later `await`. */
  private pass(work: Work[], isStrict: boolean): void {
    for (const it of work.filter(({ isRunning }) => isRunning())) {
      if (isStrict && it.isDetached()) this.warn(it.subject);
      else if (it.isAbandoned()) this.passed.add(it);
    }
    for (const oldest of this.passed) {
      if (oldest.isRunning() || oldest.isAbandoned()) break;
      this.passed.delete(oldest);
    }
  }

  /** Until the code returns, these cannot be told from the waits of the reader itself. */
  private checkPassed(): void {
    this.closeTail();
    for (const it of this.passed) if (it.isAbandoned()) this.warn(it.subject);
  }

  /** Continuing instead would skip a slow check, and at a point that no replay finds again. */
  private watchStall(): NodeJS.Timeout {
    const check = () => {
      const calls = [...this.waiting.keys()].flatMap(({ reaction }) => reaction.calls);
      const call = calls.find((it) => it.spec.closure && this.isPending(it));
      if (!call || this.execution.isDiscarded) this.stall = undefined;
      else {
        this.execution.warn(
          `a model's stream is still waiting for ${call.id}, which its reader started; if that ` +
            "step waits for the stream, neither can continue, so start it after the stream",
        );
      }
    };
    return runOutsideTask(() => setTimeout(check, STALL_MS).unref());
  }

  private warn(subject: string): void {
    if (this.hasWarned || this.execution.isReplaying) return;
    this.hasWarned = true;
    this.execution.warn(
      `a model's stream did not wait for ${subject}, so a check there cannot stop it; await the ` +
        "check, or let it call only models and steps without approvals, before any tool call",
    );
  }
}

/** Whether a closure has something through which the stream's reader could feed it. */
function mayAwaitReader(closure: Closure | undefined): boolean {
  if (!closure) return false;
  const scopes = scopesOf(closure)?.filter((it) => LOCAL_SCOPE.test(it.description)) ?? [];
  return sourceOf(closure).uses.some(({ path: [name] }) => {
    const value = scopes.find(({ object }) => Object.hasOwn(object, name))?.object[name];
    return !types.isProxy(value) && Symbol.asyncIterator in Object(value);
  });
}

/** Returns the number of deltas that a stream hands over before it waits. */
function leadOf(stream: Stream): number {
  const { position, resumedAt, length } = stream;
  // A reader may use one delta to collect a result, and the next to start another check.
  stream.streak = position - resumedAt <= 2 ? stream.streak + 1 : 0;
  return Math.min(stream.streak - STREAK_MAX, Math.floor((length - position - TAIL_DELTAS) / 2));
}
