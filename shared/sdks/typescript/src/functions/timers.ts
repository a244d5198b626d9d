// Makes the native timers of task code replay: `setTimeout`, `node:timers/promises` and
// `AbortSignal.timeout`.
//
// A timer is known by its duration and by the entry after which it was set, its *anchor*. Those
// that fire in the process are listed in a value, which is sent with the next request. One that is
// pending at a suspension becomes a `timer` call, and fires with its entry.
//
// A library may set a timer in one run and not in another, so a record needs no timer. It is a
// mismatch only if a timer with another duration has taken its place.

import { misuse } from "./context.js";
import type { Execution } from "./execution.js";
import { digest, fingerprint } from "./identity.js";
import type { CallMessage, Description, JournalEntry } from "./protocol.js";
import type { Result } from "./result.js";
import { type Handle, Timer, type TimerOwner } from "./timer.js";
import { SINCE } from "./versions.js";

/** A function waits for a timer that is due this soon, instead of suspending. */
const SHORT_MS = 100;
/** The same, while the function has no open call. */
const ALONE_MS = 1000;
/** Discarded code keeps the timers that are due this soon, which a shared library may rely on. */
const RELEASE_MS_MAX = 60_000;
/** Leaves room for the rest of an ID within its 64 characters. */
const PREFIX_CHARS_MAX = 20;
const TIMER_ID = /(?:^|\.)timer\.(?:fired\.(\d+)|(\d+ms\.[0-9a-f]{6}\.\d+\.\d+\.\d+))$/;

class Anchor {
  /** The number of timers that were set here, in total and by duration. */
  count = 0;
  readonly counts = new Map<number, number>();

  private digested: string | undefined;

  constructor(
    private readonly step: string,
    readonly entry: string,
  ) {}

  get digest(): string {
    this.digested ??= digest(`${this.step} ${this.entry}`, 6);
    return this.digested;
  }
}

/** A timer from the time that it is set or refreshed, until it fires or is cleared. */
interface Pending {
  readonly timer: Timer;
  readonly anchor: Anchor;
  /** Its place among the anchor's timers, and among those with the same duration. */
  readonly index: number;
  readonly nth: number;
  /** When it is due, by the worker's clock and by the task's. */
  readonly dueAt: number;
  readonly taskDueAt: number;
  /** Whether it was set in a turn. Otherwise its anchor may vary. */
  readonly isOrdered: boolean;
  isDue: boolean;
  /** The ID of its `timer` call. */
  call?: string;
}

/** A timer that an earlier attempt has recorded, in the call or list with this ID. */
interface Recorded {
  readonly id: string;
  readonly key: string;
  /** Whether another duration may take its place, as after an operator's `keep`. */
  readonly isLoose: boolean;
}

export class Timers implements TimerOwner {
  /** The calls to send before any call or cancellation that the code has made since. */
  readonly outbox: CallMessage[] = [];
  /** The `timer` calls of cleared timers. */
  readonly cleared = new Set<string>();
  /** Whether a released timer has let the code run on, which then says nothing about its task. */
  hasFiredUnrecorded = false;
  /** Whether timers run as in plain JavaScript. */
  isReleased = false;

  private readonly pending = new Map<Timer, Pending>();
  private readonly durable = new Map<string, Pending>();
  /** The `timer` calls that belong to no timer yet, by anchor and ID. */
  private readonly unlinked = new Map<string, Map<string, Recorded>>();
  /** Those that have fired, in case the code is still on its way to their timers. */
  private readonly overdue = new Map<Recorded, JournalEntry>();
  /** The timers to fire, by the entry after which they fired. */
  private readonly scripts = new Map<string, Recorded[]>();
  /** The `timer` calls whose timers were cleared. Their entries fire nothing. */
  private readonly obsolete = new Set<string>();
  private readonly intervals: Handle[] = [];
  private readonly prefix: string;
  private anchor: Anchor;
  /** The timers that have fired after the current entry, and are not recorded. */
  private fired: string[] = [];
  private needsRecord = false;
  private lists = 0;
  private latest: Timer | undefined;

  constructor(
    private readonly execution: Execution,
    private readonly step: string,
  ) {
    this.anchor = new Anchor(step, "");
    const isLong = step.length > PREFIX_CHARS_MAX;
    this.prefix = step === "main" ? "" : `${isLong ? digest(step, PREFIX_CHARS_MAX) : step}.`;
  }

  /** Whether a call's ID belongs to this class, rather than to the code. */
  static owns(id: string): boolean {
    return TIMER_ID.test(id);
  }

  get hasDurable(): boolean {
    return this.durable.size > 0;
  }

  get hasPending(): boolean {
    return this.pending.keys().some((it) => !it.isBackground);
  }

  /** Whether a timer will fire so soon that the function should not suspend. */
  get isDueSoon(): boolean {
    const limit = this.execution.workerTime() + this.shortMs;
    return this.native().some(({ dueAt }) => dueAt <= limit);
  }

  /** Whether the code awaits a timer that is a promise. */
  get isAwaited(): boolean {
    return this.results.some(([, result]) => result.isAwaited);
  }

  /** The timers that are promises, by the names that an error can give them. */
  get results(): [name: string, result: Result][] {
    const timers = [...this.pending.keys()].filter((it) => !it.isBackground);
    return timers.flatMap(({ ms, result }) => (result ? [[`a timer of ${ms} ms`, result]] : []));
  }

  set(ms: number, callback: () => void): Timer {
    const timer = new Timer(ms, callback, this);
    this.add(timer);
    this.latest = timer;
    queueMicrotask(() => {
      this.latest = undefined;
    });
    return timer;
  }

  /** Intervals are not durable, but those of discarded code must not hold the process open. */
  noteInterval(interval: Handle): Handle {
    if (this.execution.isDiscarded) interval.unref();
    else this.intervals.push(interval);
    return interval;
  }

  /** Returns the handle of a timer that the code has converted to its number. */
  handleOf(id: unknown): Handle | undefined {
    if (typeof id !== "number" && typeof id !== "string") return undefined;
    return this.pending.keys().find(({ handle }) => Number(handle) === Number(id))?.handle;
  }

  /** Clears the timer that the running code has set since its last `await`. Returns its duration. */
  takeLatest(): number | undefined {
    const { latest } = this;
    this.latest = undefined;
    latest?.clear();
    return latest?.ms;
  }

  onDue(timer: Timer): void {
    const pending = this.pending.get(timer);
    if (!pending) return;
    pending.isDue = true;
    if (this.isReleased) this.runAtOnce(pending);
    else if (timer.isBackground) this.runInBackground(pending);
    else this.execution.onTimerDue();
  }

  onCleared(timer: Timer): void {
    if (this.pending.has(timer)) this.linkRecorded();
    const pending = this.pending.get(timer);
    if (pending) this.remove(pending);
    if (!pending?.call || this.isReleased) return;
    for (const ids of [this.cleared, this.obsolete]) ids.add(pending.call);
  }

  onRefreshed(timer: Timer): void {
    this.onCleared(timer);
    this.add(timer);
  }

  /** Notes a recorded call. It is an entry once it has settled. */
  receive(id: string, record: Description | JournalEntry): void {
    const [, list, key] = TIMER_ID.exec(id) ?? [];
    const isLoose = this.execution.runtime < SINCE.durations || !record.fingerprint;
    if (key && !this.durable.has(id) && !this.obsolete.has(id)) {
      const records = this.unlinked.get(anchorOf(key)) ?? new Map<string, Recorded>();
      this.unlinked.set(anchorOf(key), records.set(id, { id, key, isLoose }));
    }
    if (!list || Number(list) <= this.lists || !("status" in record)) return;
    this.lists = Number(list);
    const { after, fired } = (record.output ?? {}) as { after?: string; fired?: string[] };
    if (after === undefined || !Array.isArray(fired)) return;
    const script = fired.map((key) => ({ id, key, isLoose }));
    this.scripts.set(after, [...(this.scripts.get(after) ?? []), ...script]);
  }

  /** Takes the entry of one of its calls, and fires its timer if the code has set it. */
  deliver(entry: JournalEntry): void {
    const { step: id, status } = entry;
    this.linkRecorded();
    const [pending, record] = [this.durable.get(id), this.unlink(id)];
    // An operator who skips the call ends the wait.
    if (this.obsolete.delete(id) || status === "cancelled") return;
    if (pending) this.fire(pending, entry);
    else if (record) this.overdue.set(record, entry);
  }

  /** Notes that an entry is about to be delivered to the code. */
  moveTo(entry: string): void {
    if (this.isReleased) return;
    this.needsRecord ||= this.assumed() !== undefined;
    this.record();
    this.scripts.delete(this.anchor.entry);
    this.anchor = new Anchor(this.step, entry);
    this.fired = [];
  }

  /** Fires the next timer that an earlier attempt fired at this point. Returns false if none. */
  replay(): boolean {
    if (this.pending.size === 0) return false;
    const script = this.scripts.get(this.anchor.entry) ?? [];
    for (const [index, record] of script.entries()) {
      const pending = this.find(record);
      if (!pending) continue;
      script.splice(index, 1);
      return this.fire(pending);
    }
    for (const [record, entry] of this.overdue) {
      const pending = this.find(record);
      if (pending) return this.overdue.delete(record) && this.fire(pending, entry);
    }
    const { isCatchingUp, wasPassed } = this.execution;
    const assumed = isCatchingUp && (this.scripts.size > 0 || wasPassed) && this.assumed();
    return assumed ? this.fired.push(keyOf(assumed)) > 0 && this.fire(assumed) : false;
  }

  /** Fires the timer that has been due for longest. Returns false if there is none. */
  fireDue(): boolean {
    const [first] = this.native().filter(({ isDue }) => isDue);
    if (!first) return false;
    this.fired.push(keyOf(first));
    this.needsRecord = true;
    return this.fire(first);
  }

  /** Adds the list of fired timers to the outbox, if replay needs it. */
  record(): void {
    if (!this.needsRecord) return;
    const { entry: after } = this.anchor;
    const id = `${this.prefix}timer.fired.${++this.lists}`;
    this.send("value", { id, args: { after, fired: this.fired } });
    this.scripts.set(after, this.scripts.get(after) ?? []);
    this.fired = [];
    this.needsRecord = false;
  }

  /** Adds a `timer` call for each pending timer to the outbox, within `room` open calls. */
  persist(room: number): void {
    this.needsRecord ||= this.assumed() !== undefined;
    this.record();
    for (const pending of this.native().slice(0, room)) {
      const id = `${this.prefix}timer.${keyOf(pending)}`;
      const ms = Math.max(1, Math.ceil(pending.dueAt - this.execution.workerTime()));
      this.link(pending, id);
      this.send("step", { id, uses: "timer", with: { for: `${ms}ms` } });
    }
  }

  /** Returns the timers to the runtime. Later ones are not recorded. */
  release(): void {
    this.isReleased = true;
    const { durable, unlinked, overdue, scripts, cleared } = this;
    for (const known of [durable, unlinked, overdue, scripts, cleared]) known.clear();
    this.needsRecord = false;
    this.outbox.length = 0;
  }

  /** Keeps discarded code from holding the process open. `isOver` if no replay sets its timers again. */
  abandon(isOver: boolean): void {
    const limit = this.execution.workerTime() + RELEASE_MS_MAX;
    this.release();
    for (const interval of this.intervals.splice(0)) interval.unref();
    for (const { timer, call, dueAt, isDue } of this.pending.values()) {
      if (isDue) queueMicrotask(() => this.onDue(timer));
      else if (call && !isOver && dueAt > limit) timer.stop();
      else timer.detach();
    }
  }

  /**
   * Rejects the timers that are promises. Nothing can reject the others, so this returns a function
   * that fires them early, and returns their number.
   */
  rejectAll(error: unknown): () => number {
    const timers = [...this.pending.values()].filter(({ timer }) => !timer.isBackground);
    for (const { timer } of timers) {
      timer.result?.reject(error);
      if (timer.result) timer.clear();
    }
    return () => {
      const left = timers.splice(0).filter((it) => this.pending.get(it.timer) === it);
      for (const pending of left) this.runAtOnce(pending);
      return left.length;
    };
  }

  private get shortMs(): number {
    return this.execution.hasPendingCalls ? SHORT_MS : ALONE_MS;
  }

  private add(timer: Timer): void {
    const { anchor, execution } = this;
    const { ms } = timer;
    const nth = anchor.counts.get(ms) ?? 0;
    anchor.counts.set(ms, nth + 1);
    this.pending.set(timer, {
      timer,
      anchor,
      index: anchor.count++,
      nth,
      dueAt: execution.workerTime() + ms,
      taskDueAt: (execution.clock?.now ?? 0) + ms,
      isOrdered: execution.isOrdered,
      isDue: false,
    });
    if (execution.isDiscarded) timer.detach();
    // A library calls `unref` next, and its housekeeping must not resume a suspended function.
    if (!execution.isInTurn) queueMicrotask(() => timer.isBackground || execution.onAction());
  }

  private remove({ timer, call }: Pending): void {
    this.pending.delete(timer);
    if (call) this.durable.delete(call);
  }

  private link(pending: Pending, id: string): void {
    pending.call = id;
    pending.timer.detach();
    this.durable.set(id, pending);
    this.unlink(id);
  }

  /** Links the pending timers to the calls that earlier attempts made for them. */
  private linkRecorded(): void {
    if (this.unlinked.size === 0) return;
    const free = [...this.pending.values()].filter(({ call }) => !call);
    const isOrdered = free.every((it) => it.isOrdered);
    const anchors = isOrdered ? free.map(({ anchor }) => anchor.digest) : this.unlinked.keys();
    for (const anchor of new Set(anchors)) {
      for (const record of this.unlinked.get(anchor)?.values() ?? []) {
        const pending = this.find(record);
        if (pending) this.link(pending, record.id);
      }
    }
  }

  private unlink(id: string): Recorded | undefined {
    const anchor = anchorOf(TIMER_ID.exec(id)?.[2] ?? "");
    const records = this.unlinked.get(anchor);
    const record = records?.get(id);
    if (records?.delete(id) && records.size === 0) this.unlinked.delete(anchor);
    return record;
  }

  /** Returns the pending timers that have no call, the earliest first. */
  private native(): Pending[] {
    if (this.isReleased || this.pending.size === 0) return [];
    this.linkRecorded();
    const timers = [...this.pending.values()].filter((it) => !it.call && !it.timer.isBackground);
    return timers.sort((one, other) => one.dueAt - other.dueAt);
  }

  /** Earlier versions did not record a short timer that fired before the next entry. */
  private assumed(): Pending | undefined {
    const { anchor, execution, shortMs } = this;
    if (execution.runtime >= SINCE.durations || this.scripts.has(anchor.entry)) return undefined;
    const isShort = ({ timer }: Pending) => timer.ms <= shortMs && !timer.isBackground;
    return this.pending.values().find((it) => it.anchor === anchor && isShort(it));
  }

  private find({ id, key, isLoose }: Recorded): Pending | undefined {
    const [ms, , nth, index, count] = key.split(".").map((it) => Number.parseInt(it, 10));
    const mayMatch = ({ call, timer }: Pending) => !call && (isLoose || !timer.isBackground);
    const free = [...this.pending.values()].filter(mayMatch);
    const here = free.filter(({ anchor }) => anchor.digest === anchorOf(key));
    const inPlace = here.find((it) => it.index === index && it.anchor.count === count);
    const found =
      (isLoose ? inPlace : undefined) ??
      here.find((it) => it.timer.ms === ms && it.nth === nth) ??
      free.find((it) => it.timer.ms === ms && !it.isOrdered);
    if (found || !inPlace?.isOrdered) return found;
    const change = `the timer's duration was ${ms} ms, and is now ${inPlace.timer.ms} ms`;
    this.execution.reportMismatch(id, new Error(change));
    return undefined;
  }

  private fire(pending: Pending, entry?: JournalEntry): true {
    const { timer, dueAt, taskDueAt, isOrdered } = pending;
    const { execution } = this;
    this.remove(pending);
    if (dueAt > execution.workerTime() + RELEASE_MS_MAX) timer.stop();
    else if (!pending.isDue) timer.detach();
    const run = () => {
      if (entry) execution.moveTo(entry);
      execution.clock?.advanceTo(taskDueAt);
      execution.calls.losers.noteTimer(execution.turns);
      timer.run();
    };
    execution.enqueue(run, isOrdered);
    return true;
  }

  private runAtOnce(pending: Pending): void {
    this.remove(pending);
    if (!pending.timer.isBackground) {
      this.hasFiredUnrecorded = true;
      this.execution.clock?.advanceTo(pending.taskDueAt);
    }
    pending.timer.run();
  }

  private runInBackground(pending: Pending): void {
    const { execution } = this;
    const { actions } = execution;
    this.runAtOnce(pending);
    if (execution.actions === actions) return;
    const message =
      "a timer with unref() has made or cancelled a call, but such a timer does not survive a " +
      "restart; remove unref(), or use timeout() or AbortSignal.timeout()";
    execution.fail(misuse(message));
  }

  private send(kind: "step" | "value", step: CallMessage["step"]): void {
    const target = kind === "value" ? "value:timers" : "timer";
    const { position: seen } = this.execution;
    this.outbox.push({ step, kind, seen, fingerprint: fingerprint(target, null) });
  }
}

function keyOf({ timer, anchor, nth, index }: Pending): string {
  return `${timer.ms}ms.${anchor.digest}.${nth}.${index}.${anchor.count}`;
}

function anchorOf(key: string): string {
  return key.split(".")[1] ?? "";
}
