// Finds the calls that have lost a race, before a later call or task can repeat them.
//
// The loser of a race keeps running. If the code takes it for timed out and makes it again, both
// would send their effects. The server prevents that once it knows that the first is abandoned.
// Code may still come back to a loser, so it is reported as late as possible.

import type { Call } from "./call.js";

export class Losers {
  private readonly calls = new Set<Call>();
  /** By fingerprint, the last call while it is pending. */
  private readonly latest = new Map<string, Call>();
  /** The fingerprints of the calls that the code has run side by side on purpose. */
  private readonly pools = new Set<string>();
  /** By unsent call, the identical one that had lost when it was made. */
  private readonly repeated = new Map<Call, Call>();
  private timerTurn = 0;

  add(call: Call): void {
    if (isWork(call)) this.calls.add(call);
  }

  /** A timeout that is written by hand shows only as a timer that fires while a call is open. */
  noteTimer(turn: number): void {
    this.timerTurn = turn;
  }

  noteCall(call: Call): void {
    if (!isWork(call)) return;
    const { fingerprint } = call;
    const open = this.latest.get(fingerprint);
    this.latest.set(fingerprint, call);
    const isTimedOut = open?.result.link.isRead && !open.isCancelled && open.turn < this.timerTurn;
    if (open && !isTimedOut && !open.result.loss) this.pools.add(fingerprint);
    if (this.pools.has(fingerprint)) return;
    const lost = this.before(call).find((it) => it.fingerprint === fingerprint);
    const twin = lost ?? (isTimedOut ? open : undefined);
    if (twin) this.repeated.set(call, twin);
  }

  remove(call: Call): void {
    this.repeated.delete(call);
    if (this.latest.get(call.fingerprint) === call) this.latest.delete(call.fingerprint);
  }

  /** Whether `takeBefore` must be called before a call is sent. */
  mayRepeat(call: Call): boolean {
    return !call.isCheckedForRepeats && (this.repeated.has(call) || this.viaTasks(call).length > 0);
  }

  /** Returns the IDs to report before a new call, and sets its `overtakes`. Call it when idle. */
  takeBefore(call: Call): string[] {
    const twin = this.repeated.get(call);
    const abandoned = new Set(twin && [twin]);
    call.isCheckedForRepeats = true;
    for (const loser of this.viaTasks(call)) {
      // Code that reports the progress of a child task awaits it again.
      if (!isTask(call) && !loser.result.isSettled) call.overtakes.push(loser.id);
      else abandoned.add(loser);
    }
    for (const loser of abandoned) this.calls.delete(loser);
    return [...abandoned].map(({ id }) => id);
  }

  /** Returns the IDs of the losers that the code has ended without reading. */
  takeAll(): string[] {
    const lost = [...this.calls].filter(({ result }) => result.hasLost);
    this.calls.clear();
    return lost.map(({ id }) => id);
  }

  /** Any task may make the call of a step. */
  private viaTasks(call: Call): Call[] {
    if (this.calls.size === 0 || !isWork(call)) return [];
    const related = this.before(call).filter((it) => isTask(it) || isTask(call));
    return related.filter(({ fingerprint }) => !this.pools.has(fingerprint));
  }

  /** Leaves out the loser whose own branch has made the call, on receiving its result. */
  private before(call: Call): Call[] {
    for (const loser of this.calls) if (!loser.result.loss) this.calls.delete(loser);
    return [...this.calls].filter(
      (it) => it !== call && it.turn <= call.turn && it.id !== call.cause,
    );
  }
}

function isWork(call: Call): boolean {
  return !call.isWait && call.spec.step.uses !== "input";
}

function isTask(call: Call): boolean {
  return call.spec.step.uses === "task";
}
