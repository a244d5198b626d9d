// Passes each signal to a wait whose result the code will receive.
//
// The server gives a signal to the oldest open wait, and cannot know that it has lost a race. So a
// wait is kept apart from the call that fetches a signal for it.
//
// The server also buffers each name separately, so an older signal of another name may have a later
// entry. A signal is held back until the other waits have had their chance.

import type { Call, CallSpec } from "./call.js";
import { misuse } from "./context.js";
import type { Execution } from "./execution.js";
import type { JournalEntry } from "./protocol.js";
import type { Result } from "./result.js";
import { SINCE } from "./versions.js";

interface Wait {
  /** Includes the scopes. */
  readonly name: string;
  readonly spec: CallSpec;
  readonly result: Result;
  readonly number: number;
  readonly key: string;
  readonly turn: number;
  isReviewed?: true;
  /** Set while a call is open for it. */
  fetch?: { call?: Call | undefined } | undefined;
}

/** The waits for one name and key. */
interface Channel {
  /** Leaves out the waits that nothing reads, until something does. */
  waits: Wait[];
  /** The signals that no wait has received, oldest first. */
  unread: Signal[];
}

interface Signal {
  entry: JournalEntry;
  senders: string[];
  /** Its place in the order of arrival. */
  number: number;
}

/** A signal, and the wait that can take it. */
interface Offer {
  signal: Signal;
  wait: Wait;
}

export class Signals {
  /** The calls whose outcome must be known before the next signal can be delivered. */
  blockers: Call[] = [];
  /** Set while the function continues as new. Its successor gets the signals that are left. */
  isSealed = false;

  /** The undelivered entries that have a signal, by call. */
  private readonly entries = new Map<string, JournalEntry>();
  private readonly channels = new Map<string, Channel>();
  /** The channels in which a wait may have a signal to take, or need a call. */
  private readonly changed = new Set<string>();
  /** The waits that have a call. */
  private readonly fetching = new Set<Wait>();
  /** The channels whose signal has ended up as the result of a promise that had lost its race. */
  private readonly dropped = new Set<string>();
  private lastDelivery: { key: string; unreadValues: number } | undefined;
  private waits = 0;
  private arrivals = 0;

  constructor(private readonly execution: Execution) {}

  /** The IDs of the calls whose signals the code has not received, oldest first. */
  get unread(): string[] {
    const signals = [...this.channels.values()].flatMap(({ unread }) => unread);
    const byAge = (one: Signal, other: Signal) =>
      (one.entry.signal_at_ms ?? 0) - (other.entry.signal_at_ms ?? 0) || one.number - other.number;
    return signals.sort(byAge).map(({ entry }) => entry.step);
  }

  /** The same, followed by those of undelivered entries. */
  get allUnread(): string[] {
    return [...this.unread, ...this.entries.keys()];
  }

  receive(entry: JournalEntry): void {
    if (entry.signal_at_ms !== undefined) this.entries.set(entry.step, entry);
  }

  onDelivered(entry: JournalEntry): void {
    this.entries.delete(entry.step);
  }

  wait(name: string, spec: CallSpec, result: Result): void {
    const key = `${spec.target} ${(spec.step.args as { key?: string }).key}`;
    const wait = { name, spec, result, key, number: this.waits++, turn: this.execution.turns };
    this.enter(wait);
    this.fetch(wait);
  }

  /** Returns the next delivery, if any. Call it when the code is idle, so that races are decided. */
  next(): (() => void) | undefined {
    const { lastDelivery, execution } = this;
    if (lastDelivery && execution.races.unreadValues > lastDelivery.unreadValues) {
      this.dropped.add(lastDelivery.key);
    }
    this.lastDelivery = undefined;
    this.blockers = [];
    if (this.isSealed || execution.ending) return undefined;
    let oldest: Offer | undefined;
    for (const key of this.changed) {
      const next = this.update(key);
      if (typeof next === "function") return next;
      if (!next) this.changed.delete(key);
      else if (!oldest || timeOf(next) < timeOf(oldest)) oldest = next;
    }
    const offer = oldest;
    return offer && !this.isOvertaking(offer) ? () => this.deliver(offer) : undefined;
  }

  /** Rejects the waits that the code may still read. */
  rejectAll(error: unknown): void {
    for (const { waits } of this.channels.values()) {
      for (const { result } of waits) result.reject(error);
    }
    this.channels.clear();
    this.changed.clear();
    this.blockers = [];
  }

  private channel(key: string): Channel {
    return this.channels.getOrInsert(key, { waits: [], unread: [] });
  }

  private enter(wait: Wait): void {
    const { waits } = this.channel(wait.key);
    if (wait.result.isSettled || waits.includes(wait)) return;
    waits.splice(waits.findLastIndex(({ number }) => number < wait.number) + 1, 0, wait);
    this.changed.add(wait.key);
  }

  private fetch(wait: Wait): void {
    const { name, spec, result, key } = wait;
    const fetch: Wait["fetch"] = {};
    wait.fetch = fetch;
    this.fetching.add(wait);
    fetch.call = this.execution.add(name, spec, result, (entry) => {
      const isCurrent = wait.fetch === fetch;
      if (isCurrent) this.endFetch(wait);
      this.changed.add(key);
      if (entry.status === "succeeded") {
        this.channel(key).unread.push({ entry, senders: sendersOf(wait), number: this.arrivals++ });
        if (spec.signal?.aborted) result.settle({ step: entry.step, status: "cancelled" });
        else this.checkOldCallbacks(wait, entry);
      } else if (isCurrent) result.settle(entry);
    });
  }

  /** Returns the channel's offer, or else a function that makes a call that it needs. */
  private update(key: string): Offer | (() => void) | undefined {
    const channel = this.channel(key);
    const open = channel.waits.filter(({ result }) => !result.isSettled);
    const live = open.filter(isLive);
    for (const wait of live) this.review(wait, live);
    channel.waits = open.filter((wait) => {
      const { result } = wait;
      if (result.isAwaited) return true;
      // Open calls are limited. A wait with a timeout keeps its call, and with it its deadline.
      if (result.link.isRead && live.length > 0 && !fieldsOf(wait).expires) this.detach(wait);
      result.whenRead = () => this.enter(wait);
      return false;
    });
    for (const signal of channel.unread) {
      const wait = live.find((it) => allows(sendersOf(it), signal.senders));
      if (wait) return { signal, wait };
    }
    const callless = channel.waits.find(({ fetch }) => !fetch);
    if (callless) return () => this.fetch(callless);
    if (channel.waits.length + channel.unread.length === 0) this.channels.delete(key);
    return undefined;
  }

  /**
   * An async function that has lost a native race still awaits its signal, and nothing would read
   * its result. Waits that begin together, or in scopes of their own, are concurrent on purpose.
   */
  private review(wait: Wait, live: Wait[]): void {
    if (wait.isReviewed) return;
    wait.isReviewed = true;
    const isSecond = live.some(({ name, turn }) => name === wait.name && turn < wait.turn);
    if (!isSecond && !this.dropped.has(wait.key)) return;
    const { execution } = this;
    const problem = isSecond
      ? "an earlier wait for it is still open, and would take its signal"
      : "the last one went to an async function that had lost a race";
    const error = misuse(
      `the task waits for ${wait.name} again, but ${problem}. Only race() and timeout() withdraw ` +
        'the waits of a function: await race(() => receive(), () => sleep("1h")). To wait in ' +
        "several branches at once, give each its own scope()",
    );
    const call = wait.fetch?.call;
    if (call?.isRecorded) execution.reportMismatch(call.id, error);
    else execution.fail(error);
  }

  /** Earlier versions chose by its source text whether the callback of a lost wait still ran. */
  private checkOldCallbacks({ result, key }: Wait, { step }: JournalEntry): void {
    const { execution } = this;
    if (execution.runtime >= SINCE.plainRaces || !execution.wasPassed) return;
    const isUnclear = result.hasLost && result.link.hasCallbacks;
    if (isUnclear && !this.channel(key).waits.some(isLive)) execution.reportMismatch(step);
  }

  /** Whether another wait has an older signal on its way, or may have. */
  private isOvertaking(offer: Offer): boolean {
    const time = timeOf(offer);
    if (time === -Infinity) return false;
    let isLater = false;
    for (const wait of this.fetching) {
      const call = wait.fetch?.call;
      const entry = call && wait.key !== offer.wait.key ? this.lookAhead(call) : undefined;
      const mayBeOlder = entry === "unknown" || (entry?.signal_at_ms ?? Infinity) < time;
      // A wait that has a signal to take will not receive an older one from the server.
      if (!call || !mayBeOlder || !isLive(wait) || this.changed.has(wait.key)) continue;
      if (entry === "unknown") this.blockers.push(call);
      isLater = true;
    }
    return isLater;
  }

  /** Returns the undelivered entry of a call, or "unknown" if the server may have one to report. */
  private lookAhead(call: Call): JournalEntry | "unknown" | undefined {
    const { calls, isCurrent } = this.execution;
    const isKnown = call.isRecorded || !calls.unsent.has(call);
    return this.entries.get(call.id) ?? (isKnown && isCurrent ? undefined : "unknown");
  }

  private deliver({ signal, wait }: Offer): void {
    const { unread } = this.channel(wait.key);
    unread.splice(unread.indexOf(signal), 1);
    this.lastDelivery = { key: wait.key, unreadValues: this.execution.races.unreadValues };
    this.detach(wait);
    wait.result.settle(signal.entry);
  }

  private detach(wait: Wait): void {
    const call = wait.fetch?.call;
    this.endFetch(wait);
    if (call) this.execution.cancel(call);
  }

  private endFetch(wait: Wait): void {
    wait.fetch = undefined;
    this.fetching.delete(wait);
  }
}

function isLive({ result, spec }: Wait): boolean {
  return result.isAwaited && !spec.signal?.aborted;
}

function timeOf({ signal }: Offer): number {
  return signal.entry.signal_at_ms ?? -Infinity;
}

function fieldsOf({ spec }: Wait): { by?: string | string[]; expires?: string } {
  return spec.step.with as object;
}

/** An empty list stands for the owner and operators. */
function sendersOf(wait: Wait): string[] {
  return [fieldsOf(wait).by ?? []].flat();
}

function allows(allowed: string[], senders: string[]): boolean {
  if (senders.length === 0) return allowed.length === 0;
  return senders.every((sender) => allowed.includes(sender));
}
