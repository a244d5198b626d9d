// The calls of one execution, from the code that makes them to their entries.
//
// Calls come in their recorded order as long as each is made in a turn. Once one follows I/O or a
// limiter that other tasks share, they are found by their names and arguments instead.

import { Losers } from "./abandoned.js";
import { type Base, Call, type CallSpec } from "./call.js";
import { ChangedCalls } from "./changes.js";
import { misuse } from "./context.js";
import type { Execution } from "./execution.js";
import type { CallIds } from "./identity.js";
import type { Description, JournalEntry } from "./protocol.js";
import { RecordedCalls, wasOrdered } from "./recorded.js";
import type { Result } from "./result.js";
import { SINCE } from "./versions.js";

/** The number of recent calls whose arguments are kept for sharing, in total and per handler. */
const BASES_MAX = 6;
const HANDLER_BASES_MAX = 2;

export class Calls {
  /** The calls whose entries have not been delivered. */
  readonly pending = new Map<string, Call>();
  /** The pending calls that this execution has not sent. */
  readonly unsent = new Set<Call>();
  /** The pending calls that cannot be sent until their `needsApproval` has returned. */
  readonly undecided = new Set<Call>();
  /** The pending local and inline calls that it has sent. Only this function can start them. */
  readonly inline = new Set<Call>();
  /** The pending calls that are running in this process. */
  readonly running = new Set<Call>();
  /** The pending calls whose cancellation has not been sent. */
  readonly cancelled = new Set<Call>();
  /** The unreported IDs of abandoned calls, and of cancelled ones that settled anyway. */
  readonly discarded: string[] = [];
  readonly recorded = new RecordedCalls();
  readonly changes = new ChangedCalls();
  readonly losers = new Losers();
  /** Whether every call of the code and of its journal was made in a turn. */
  isOrdered = true;

  /** Whether that is true of its journal, so that an undisturbed replay can repeat it. */
  private wasOrdered = true;
  /** The entries without a fingerprint whose calls the code has not made. */
  private readonly kept = new Map<string, { entry: JournalEntry; position: number }>();
  /** By `Call.identity`, the number of calls so far, and a pending one that followed no turn. */
  private readonly repeats = new Map<string, number>();
  private readonly unordered = new Map<string, Call>();
  private bases: Base[] = [];

  constructor(
    private readonly execution: Execution,
    readonly ids: CallIds,
    private readonly sharesArguments: boolean,
  ) {}

  get size(): number {
    return this.pending.size;
  }

  get all(): Call[] {
    return [...this.pending.values()];
  }

  get bytes(): number {
    return [...this.bases, ...this.all].reduce((sum, { bytes }) => sum + bytes, 0);
  }

  /** Whether the server has the next call of this name. */
  isRecorded(name: string, id?: string): boolean {
    const next = this.ids.peek(this.ids.stem(name, id));
    return this.recorded.ids.has(next) || this.kept.has(next);
  }

  /** Notes an entry, or an open call if there is no `position`. */
  note(id: string, description: Description | JournalEntry, position?: number): void {
    const call = this.pending.get(id);
    this.changes.note(id, description);
    this.wasOrdered &&= wasOrdered(description);
    this.isOrdered &&= this.wasOrdered;
    if (call) call.isRecorded = true;
    else if (position === undefined || description.fingerprint) this.recorded.add(id, description);
    else this.kept.set(id, { entry: description as JournalEntry, position });
  }

  add(name: string, spec: CallSpec, result: Result, settle?: Call["settle"]): Call {
    const { execution } = this;
    const stored = this.sharesArguments ? execution.conversation?.base : undefined;
    const stem = this.ids.stem(name, spec.id);
    const call = new Call(name, stem, spec, result, execution, this.bases, stored);
    if (settle) call.settle = settle;
    result.call = call;
    call.repeats = this.repeats.get(call.identity) ?? 0;
    this.repeats.set(call.identity, call.repeats + 1);
    this.isOrdered &&= call.isOrdered;
    this.losers.noteCall(call);
    this.number(call, this.match(call));
    return call;
  }

  /** Describes a recorded call that the code has not made, with the new one that it waits for. */
  reportMissing(id: string): { missing: string; instead?: string } {
    const waiting = this.all.filter((it) => !it.isCancelled);
    const isNew = (call: Call) => !call.isRecorded;
    const instead = waiting.every(isNew) && waiting.find(({ spec }) => spec.kind !== "value");
    return instead ? { missing: id, instead: instead.id } : { missing: id };
  }

  cancel(call: Call): void {
    call.isCancelled = true;
    this.withdraw(call);
  }

  /** Once the server has a call, the journal decides whether its cancellation came in time. */
  withdraw(call: Call): void {
    if (this.pending.get(call.id) !== call) return;
    const isSent = !this.unsent.has(call) && !this.undecided.has(call);
    if (call.isRecorded || isSent) this.cancelled.add(call);
    else this.settle(call, { step: call.id, status: "cancelled" });
  }

  settle(call: Call, entry: JournalEntry): void {
    const { base } = call;
    if (base && entry.fingerprint === call.fingerprint && this.sharesArguments) this.addBase(base);
    if (call.isCancelled && !call.isWait && entry.status !== "cancelled") {
      this.discarded.push(call.id);
    }
    this.remove(call);
    call.settle(entry);
  }

  remove(call: Call): void {
    this.pending.delete(call.id);
    const { undecided, unsent, inline, running, cancelled } = this;
    for (const set of [undecided, unsent, inline, running, cancelled]) set.delete(call);
    if (this.unordered.get(call.identity) === call) this.unordered.delete(call.identity);
    this.losers.remove(call);
    call.close();
  }

  private match(call: Call): string {
    const next = this.ids.peek(call.stem);
    const record = this.recorded.get(next);
    if (this.isOrdered || this.kept.has(next) || (record && !record.fingerprint)) return next;
    const found = this.recorded.find(call, this.execution.runtime >= SINCE.repeatHints);
    // A deployment may have changed its arguments.
    const isEdited = record?.other_build && call.isOrdered && wasOrdered(record);
    return found ?? (isEdited ? next : this.ids.peek(call.stem, this.recorded.ids));
  }

  private number(call: Call, id: string): void {
    const kept = this.kept.get(id);
    call.id = id;
    call.isRecorded = this.recorded.delete(id) || this.kept.delete(id);
    if (call.isRecorded) this.changes.acceptOpen(call);
    else this.changes.checkNew(call);
    this.ids.take(id);
    this.pending.set(id, call);
    this.unsent.add(call);
    this.checkOrder(call);
    if (kept && kept.position < this.execution.position) this.settle(call, kept.entry);
    else if (call.isCancelled) this.cancel(call);
    else if (!this.execution.onNumbered(call)) this.unsent.delete(call);
  }

  /**
   * Only their order tells identical calls apart. The first may follow I/O, provided that it has
   * settled before the next is made, because a replay then cannot reach the next one earlier.
   */
  private checkOrder(call: Call): void {
    const isAmbiguous = call.isOrdered ? this.unordered.has(call.identity) : call.repeats > 0;
    if (!call.isOrdered) this.unordered.set(call.identity, call);
    if (!isAmbiguous || this.execution.timers.isReleased) return;
    const error = misuse(
      `${call.id} cannot be told apart from an identical call, because one of them follows I/O, ` +
        "an interval or a limiter that tasks share, whose order a replay does not repeat. Move " +
        `that into a step, or name each branch: scope(\`item-\${id}\`, () => …)`,
    );
    if (call.isRecorded) this.execution.reportMismatch(call.id, error, this.wasOrdered);
    else this.execution.fail(error);
  }

  private addBase(base: Base): void {
    let count = 0;
    this.bases = [base, ...this.bases]
      .filter(({ target }) => target !== base.target || ++count <= HANDLER_BASES_MAX)
      .slice(0, BASES_MAX);
  }
}
