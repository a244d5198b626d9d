// Makes the native timers of task code replay: `setTimeout`, `node:timers/promises` and
// `AbortSignal.timeout`.
//
// A timer is known by the entry after which it was set, its *anchor*. It is recorded in one of
// three ways:
//
// - A short timer that fires before the next entry is not recorded. Replay assumes that it did,
//   wherever an earlier attempt has been. If it overtook a call and the function then suspends,
//   the journal would not show that, so it is recorded like the others.
// - Other timers that fire in the process are listed in a value, which is sent with the next calls.
// - A timer that is pending at a suspension becomes a `timer` call, and fires with its entry.
//
// A library may set a timer in one run and not in another, so no such record has to be matched.

import { AsyncResource, executionAsyncId } from "node:async_hooks";
import { setImmediate } from "node:timers";
import { afterMicrotasks } from "./activity.js";
import { framesBelow } from "./frames.js";
import { digest, fingerprint } from "./identity.js";
import type { PromiseNode } from "./promises.js";
import type { CallMessage, JournalEntry } from "./protocol.js";

/** A function waits for a timer that is due this soon, instead of suspending. */
const SHORT_MS = 100;
/** The same, while the function has no open call. */
const ALONE_MS = 1000;
/** A timer of up to `ALONE_MS` that renews itself this often is a ticker, and is left alone. */
const TICKS_MAX = 20;
/** Abandoned code keeps the timers that are due this soon, which a shared library may rely on. */
const RELEASE_MS_MAX = 60_000;
/** Leaves room for the rest of an ID within its 64 characters. */
const PREFIX_CHARS_MAX = 20;
const TIMER_ID = /(?:^|\.)timer\.(?:fired\.(\d+)|(\d+ms\.[0-9a-f]{6}\.\d+\.\d+\.\d+))$/;
const TIMER_MODULES = /^node:(internal\/(async_hooks|timers|util)|timers)/;

/** A timer of Node, with the private fields that it has had since Node 11. */
export interface Timeout {
  hasRef(): boolean;
  unref(): void;
  refresh(): void;
  close(): void;
  _onTimeout(...args: unknown[]): void;
  _idleTimeout: number;
  _repeat: number | null;
  _timerArgs: unknown[] | undefined;
}

export interface TimerHost {
  /** The number of entries delivered so far. */
  readonly position: number;
  /** Whether a timer that is due may fire at once. */
  readonly isLive: boolean;
  /** Whether the journal shows that an earlier attempt got beyond this point. */
  readonly wasPassed: boolean;
  readonly isInTurn: boolean;
  readonly hasPendingCalls: boolean;
  clock(): number;
  /** Runs the callback of a timer in a turn of its own. */
  fire(run: () => void): void;
  /** A timer is due, but has to wait. */
  onTimerHeld(): void;
}

class Anchor {
  /** The timers that were set here and are still pending. */
  readonly pending = new Set<Timer>();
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

interface Timer {
  readonly timeout: Timeout;
  readonly run: () => void;
  readonly ms: number;
  readonly dueAt: number;
  readonly anchor: Anchor;
  /** Its place among the anchor's timers, and among those with the same duration. */
  readonly index: number;
  readonly nth: number;
  readonly ticks: number;
  readonly isLibrary: boolean;
  /** The promise that wraps it. */
  readonly promise: PromiseNode | undefined;
  /** Whether it was set outside a turn, so that its anchor may vary. */
  readonly followsIo: boolean;
  isDue: boolean;
  /** The ID of its `timer` call. */
  call?: string;
}

type Place = "anchor" | "index" | "nth" | "followsIo";

export class Timers {
  /** The calls to send before any call or cancellation that the code has made since. */
  readonly outbox: CallMessage[] = [];
  /** The `timer` calls of cleared timers. */
  readonly cleared = new Set<string>();

  private readonly pending = new Set<Timer>();
  /** The anchors that have pending timers, by digest. */
  private readonly anchors = new Map<string, Anchor>();
  private readonly durable = new Map<string, Timer>();
  /** The keys of the recorded `timer` calls that belong to no timer yet, by anchor and ID. */
  private readonly unlinked = new Map<string, Map<string, string>>();
  /** The keys of the timers to fire, by the entry after which they fired. */
  private readonly scripts = new Map<string, string[]>();
  /** The `timer` calls whose timers were cleared. Their entries fire nothing. */
  private readonly obsolete = new Set<string>();
  private readonly prefix: string;
  private anchor: Anchor;
  /** The timers that have fired after the current entry, and are not recorded. */
  private fired: string[] = [];
  private needsRecord = false;
  /** Whether one of those has fired while a call was pending. */
  private hasOvertaken = false;
  private lists = 0;
  private firing: Pick<Timer, "ms" | "ticks"> | undefined;
  private isReleased = false;
  private isAbandoned = false;
  /** The intervals and long timers that it has not taken over. */
  private readonly ordinary: Timeout[] = [];
  /** Whether a timer without a call may be due. */
  private hasHeld = false;
  /** The timer that this class is clearing itself. */
  private stopping: Timeout | undefined;
  private latest: { timeout: Timeout; setIn: number } | undefined;

  constructor(
    private readonly host: TimerHost,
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

  /** Whether an earlier attempt has fired timers that this one has not. */
  get isBehind(): boolean {
    return Boolean(this.scripts.get(this.anchor.entry)?.length);
  }

  /** Whether a timer will fire so soon that the function should not suspend. */
  get isDueSoon(): boolean {
    const limit = this.host.clock() + (this.host.hasPendingCalls ? SHORT_MS : ALONE_MS);
    return this.native().some(({ dueAt }) => dueAt <= limit);
  }

  /** Whether a timer of the code is pending. */
  get hasPending(): boolean {
    for (const timer of this.pending) if (!isBackground(timer)) return true;
    return false;
  }

  /** Whether a timer that was set after the current entry is pending, and has no call. */
  get hasRecent(): boolean {
    return this.native().some(({ anchor }) => anchor === this.anchor);
  }

  /** Whether `replay` may have a timer to fire. */
  get mayReplay(): boolean {
    if (this.isReleased || this.isScripted) return this.isBehind;
    return this.assumed() !== undefined && (this.scripts.size > 0 || this.host.wasPassed);
  }

  /** Whether the code awaits a pending timer. */
  get isAwaited(): boolean {
    return [...this.pending].some(isAwaited);
  }

  get isFiring(): boolean {
    return this.firing !== undefined;
  }

  /** Takes over a new timer. Returns its owner if it stays an ordinary one. */
  adopt(timeout: Timeout, promise: PromiseNode | undefined): "node" | "code" | undefined {
    const files = framesBelow(this.adopt, 12).map((frame) => frame.getFileName() ?? "");
    const setters = files.slice(files.findIndex((file) => TIMER_MODULES.test(file)));
    const file = setters.find((it) => it !== "" && !TIMER_MODULES.test(it)) ?? "";
    if (file.startsWith("node:")) return "node";
    if (this.isReleased || timeout._repeat) {
      if (this.isAbandoned) timeout.unref();
      else if (timeout._repeat || timeout._idleTimeout > ALONE_MS) this.ordinary.push(timeout);
      return "code";
    }
    const ms = Math.ceil(timeout._idleTimeout);
    const ticks = this.firing?.ms === ms && ms <= ALONE_MS ? this.firing.ticks + 1 : 0;
    const callback = timeout._onTimeout;
    const context = new AsyncResource("standfast.timer");
    const run = () => {
      this.firing = { ms, ticks };
      context.runInAsyncScope(() => callback.apply(timeout, timeout._timerArgs ?? []));
      afterMicrotasks(() => {
        this.firing = undefined;
      });
    };
    if (ticks >= TICKS_MAX) {
      timeout._onTimeout = run;
      return "code";
    }
    const isLibrary = file.includes("node_modules") && !file.includes("timeout-signal");
    this.intercept(timeout, () => this.add({ timeout, run, ms, ticks, isLibrary, promise }));
    this.latest = promise ? undefined : { timeout, setIn: executionAsyncId() };
    return undefined;
  }

  /** Clears the timer that the running code has set since its last `await`. Returns its duration. */
  takeLatest(): number | undefined {
    if (this.latest?.setIn !== executionAsyncId()) return undefined;
    const { timeout } = this.latest;
    const ms = timeout._idleTimeout;
    timeout.close();
    return ms > 0 ? ms : undefined;
  }

  /** Notes a recorded call, with its entry if it has settled. */
  receive(id: string, entry?: JournalEntry): void {
    const [, list, key] = TIMER_ID.exec(id) ?? [];
    if (key && !this.durable.has(id) && !this.obsolete.has(id)) {
      const name = key.split(".")[1] ?? "";
      this.unlinked.set(name, (this.unlinked.get(name) ?? new Map()).set(id, key));
    }
    if (!list || Number(list) <= this.lists || !entry) return;
    this.lists = Number(list);
    const { after, fired } = (entry.output ?? {}) as { after?: string; fired?: string[] };
    if (after === undefined || !Array.isArray(fired)) return;
    this.scripts.set(after, [...(this.scripts.get(after) ?? []), ...fired]);
  }

  /** Delivers the entry of one of its calls. Returns false if the code may still set the timer. */
  deliver({ step, status }: JournalEntry, isFinal: boolean, onDelivered: () => void): boolean {
    const key = TIMER_ID.exec(step)?.[2];
    // An operator who skips the call ends the wait.
    const fires = key !== undefined && status !== "cancelled" && !this.obsolete.delete(step);
    const timer = fires && (this.durable.get(step) ?? this.find(key, isFinal));
    if (fires && !timer && !isFinal) return false;
    this.unlink(step);
    if (timer) this.moveTo(step);
    onDelivered();
    if (!timer) return true;
    this.remove(timer);
    this.run(timer);
    return true;
  }

  /** Notes that an entry is about to be delivered to the code. */
  moveTo(entry: string): void {
    // Replay would assume that a short timer had fired first.
    if (this.isReleased) return;
    this.needsRecord ||= !this.isScripted && this.assumed() !== undefined;
    this.record();
    this.scripts.delete(this.anchor.entry);
    this.anchor = new Anchor(this.step, entry);
    this.fired = [];
    this.hasOvertaken = false;
  }

  /**
   * Fires the next timer that an earlier attempt fired at this point. Returns "wait" if it cannot
   * do so yet. `mayResume` says whether the code is waiting for something that could come first.
   */
  replay(mayResume: boolean): "fired" | "wait" | undefined {
    const script = this.scripts.get(this.anchor.entry);
    if (!script) {
      const timer = this.assumed();
      if (!timer) return undefined;
      if (mayResume && !timer.isDue) return "wait";
      this.fire(timer);
      return "fired";
    }
    for (let [key] = script; key !== undefined; [key] = script) {
      const timer = this.find(key, !mayResume);
      if (!timer && mayResume) return "wait";
      script.shift();
      if (!timer) continue;
      this.remove(timer);
      this.run(timer);
      return "fired";
    }
    return undefined;
  }

  /** Fires a timer that became due while it had to wait. Returns false if there is none. */
  fireHeld(onlyRecent = false): boolean {
    if (!this.hasHeld) return false;
    const due = this.native().filter(({ isDue }) => isDue);
    due.sort((one, other) => one.dueAt - other.dueAt);
    const timer = due.find(({ anchor }) => !onlyRecent || anchor === this.anchor);
    this.hasHeld = due.length > (timer ? 1 : 0);
    if (timer) this.fire(timer);
    return timer !== undefined;
  }

  /** Adds the list of fired timers to the outbox, if replay needs it. */
  record(): void {
    if (!this.needsRecord) return;
    const { entry: after } = this.anchor;
    const id = `${this.prefix}timer.fired.${++this.lists}`;
    this.send("value", { id, args: { after, fired: this.fired } });
    if (!this.isScripted) this.scripts.set(after, []);
    this.fired = [];
    this.needsRecord = false;
    this.hasOvertaken = false;
  }

  /** Adds a `timer` call for each pending timer to the outbox, within `room` open calls. */
  persist(room: number): void {
    this.needsRecord ||= this.hasOvertaken && !this.isReleased;
    this.record();
    const timers = this.native().sort((one, other) => one.dueAt - other.dueAt);
    for (const timer of timers.slice(0, room)) {
      const id = `${this.prefix}timer.${this.keyOf(timer)}`;
      const ms = Math.max(1, Math.ceil(timer.dueAt - this.host.clock()));
      this.link(timer, id);
      this.send("step", { id, uses: "timer", with: { for: `${ms}ms` } });
    }
    // Replay would otherwise fire a timer that has a call now.
    this.needsRecord = !this.isScripted && timers.some((timer) => this.isShort(timer));
    this.record();
  }

  /** Returns the timers to Node. Later ones are not recorded. */
  release(): void {
    this.isReleased = true;
    for (const known of [this.durable, this.unlinked, this.scripts, this.cleared]) known.clear();
    this.needsRecord = false;
    this.outbox.length = 0;
    for (const timer of this.pending) if (timer.isDue) setImmediate(() => this.onDue(timer));
  }

  /** Keeps discarded code from holding the process open. `isOver` if no replay sets its timers again. */
  abandon(isOver: boolean): void {
    const limit = this.host.clock() + RELEASE_MS_MAX;
    this.release();
    this.isAbandoned = true;
    for (const timeout of this.ordinary.splice(0)) timeout.unref();
    for (const timer of this.pending) {
      if (timer.call && !isOver && timer.dueAt > limit) this.stop(timer);
      else timer.timeout.unref();
    }
  }

  /** Fires the timers that the code awaits, since nothing can reject their promises. */
  expire(): number {
    const timers = [...this.pending].filter(isAwaited);
    for (const timer of timers) this.onDue(timer);
    return timers.length;
  }

  private get isScripted(): boolean {
    return this.scripts.has(this.anchor.entry);
  }

  /** Routes the timer's callback, `clearTimeout` and `refresh` through this class. */
  private intercept(timeout: Timeout, add: () => Timer): void {
    let timer: Timer | undefined = add();
    const onDue = () => timer && this.onDue(timer);
    const clear = () => {
      if (!timer || !this.pending.has(timer)) return;
      this.linkRecorded();
      this.remove(timer);
      if (timer.call) for (const ids of [this.cleared, this.obsolete]) ids.add(timer.call);
    };
    const { refresh } = timeout;
    Object.defineProperties(timeout, {
      _onTimeout: {
        get: () => (timer ? onDue : null),
        set: () => {
          if (this.stopping === timeout) return;
          clear();
          timer = undefined;
        },
      },
      refresh: {
        value: () => {
          clear();
          timer &&= add();
          return refresh.call(timeout);
        },
      },
    });
  }

  private stop({ timeout }: Timer): void {
    this.stopping = timeout;
    timeout.close();
    this.stopping = undefined;
  }

  private add(fields: Omit<Timer, Place | "dueAt" | "isDue">): Timer {
    const { anchor } = this;
    const { ms } = fields;
    const nth = anchor.counts.get(ms) ?? 0;
    const dueAt = this.host.clock() + ms;
    const place = { anchor, index: anchor.count++, nth, followsIo: !this.host.isInTurn };
    const timer = { ...fields, ...place, dueAt, isDue: false };
    anchor.counts.set(ms, nth + 1);
    if (anchor.pending.size === 0) this.anchors.set(anchor.digest, anchor);
    anchor.pending.add(timer);
    this.pending.add(timer);
    return timer;
  }

  private remove(timer: Timer): void {
    const { anchor, call } = timer;
    if (!this.pending.delete(timer)) return;
    if (call) this.durable.delete(call);
    anchor.pending.delete(timer);
    if (anchor.pending.size === 0) this.anchors.delete(anchor.digest);
  }

  private link(timer: Timer, id: string): void {
    timer.call = id;
    timer.timeout.unref();
    this.durable.set(id, timer);
    this.unlink(id);
  }

  /** Links the pending timers to the calls that earlier attempts made for them. */
  private linkRecorded(): void {
    for (const name of this.unlinked.size > 0 ? this.anchors.keys() : []) {
      for (const [id, key] of this.unlinked.get(name) ?? []) {
        const timer = this.find(key, false);
        if (timer) this.link(timer, id);
      }
    }
  }

  private unlink(id: string): void {
    const name = TIMER_ID.exec(id)?.[2]?.split(".")[1] ?? "";
    if (this.unlinked.get(name)?.delete(id) && !this.unlinked.get(name)?.size) {
      this.unlinked.delete(name);
    }
  }

  /** Returns the pending timers that have no call. */
  private native(): Timer[] {
    this.linkRecorded();
    if (this.isReleased) return [];
    return [...this.pending].filter((timer) => !timer.call && !isBackground(timer));
  }

  private onDue(timer: Timer): void {
    if (!this.pending.has(timer)) return;
    timer.isDue = true;
    if (this.isReleased || (!timer.call && isBackground(timer))) {
      this.remove(timer);
      timer.run();
      return;
    }
    this.linkRecorded();
    if (!timer.call && !this.hasHeld && this.host.isLive) this.fire(timer);
    else {
      this.hasHeld ||= !timer.call;
      this.host.onTimerHeld();
    }
  }

  /** Returns the timer that replay fires here if nothing is recorded. */
  private assumed(): Timer | undefined {
    for (const timer of this.anchor.pending) if (this.isShort(timer)) return timer;
    return undefined;
  }

  private isShort(timer: Timer): boolean {
    const limit = this.host.hasPendingCalls ? SHORT_MS : ALONE_MS;
    return timer.anchor === this.anchor && timer.ms <= limit && !isBackground(timer);
  }

  private fire(timer: Timer): void {
    this.needsRecord ||= this.isScripted || timer !== this.assumed();
    this.hasOvertaken ||= this.host.hasPendingCalls;
    this.fired.push(this.keyOf(timer));
    this.remove(timer);
    this.run(timer);
  }

  private run(timer: Timer): void {
    if (timer.dueAt > this.host.clock() + RELEASE_MS_MAX) this.stop(timer);
    else if (!timer.isDue) timer.timeout.unref();
    this.host.fire(timer.run);
  }

  private keyOf({ ms, anchor, nth, index }: Timer): string {
    return `${ms}ms.${anchor.digest}.${nth}.${index}.${anchor.count}`;
  }

  /** The duration may be random, and after I/O the anchor may differ, but rarely both. */
  private find(key: string, isFinal: boolean): Timer | undefined {
    const [duration = "", name = "", ...numbers] = key.split(".");
    const [ms, nth, index, count] = [duration, ...numbers].map((it) => Number.parseInt(it, 10));
    const anchor = this.anchors.get(name);
    const first = (timers: Iterable<Timer> | undefined, matches: (timer: Timer) => boolean) => {
      for (const timer of timers ?? []) if (!timer.call && matches(timer)) return timer;
      return undefined;
    };
    const byPlace = first(anchor?.pending, (it) => it.index === index && anchor?.count === count);
    const byDuration = first(anchor?.pending, (it) => it.ms === ms && it.nth === nth);
    const elsewhere = isFinal
      ? first(this.pending, (it) => it.ms === ms && it.followsIo)
      : undefined;
    return byPlace ?? byDuration ?? elsewhere;
  }

  private send(kind: "step" | "value", step: CallMessage["step"]): void {
    const target = kind === "value" ? "value:timers" : "timer";
    this.outbox.push({
      step,
      kind,
      seen: this.host.position,
      fingerprint: fingerprint(target, null),
    });
  }
}

function isAwaited({ promise }: Timer): boolean {
  return promise?.isRead === true && promise.isWanted;
}

/** A library does not let its housekeeping keep the process alive. */
function isBackground({ isLibrary, timeout, call }: Timer): boolean {
  return isLibrary && !call && !timeout.hasRef();
}
