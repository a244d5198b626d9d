// Passes each signal to a wait whose result the code will receive.
//
// The server gives a signal to the oldest open wait, and cannot know that it has lost a race. So a
// wait is kept apart from the call that fetches a signal for it.
//
// The server also buffers each name separately, so an older signal of another name may have a later
// entry. A signal is held back until the other waits have had their chance.

import type { Call, CallSpec, Receiver } from "./call.js";
import { type Callback, Changes, isSameCode } from "./callbacks.js";
import type { JournalEntry } from "./protocol.js";
import type { Result } from "./result.js";

export interface SignalHost {
  /** Makes a call for a wait. Returns `undefined` if the code can make no more calls. */
  fetch(name: string, spec: CallSpec, receiver: Receiver): Call | undefined;
  cancel(call: Call): void;
  /** Returns the undelivered entry of a call, or "unknown" if the server may have one to report. */
  lookAhead(call: Call): JournalEntry | "unknown" | undefined;
}

interface Wait {
  readonly name: string;
  readonly spec: CallSpec;
  readonly result: Result;
  readonly number: number;
  readonly key: string;
  /** Whether a later wait with the same callback has taken its place. */
  isReplaced?: true;
  /** Set while a call is open for it. */
  fetch?: { call?: Call | undefined } | undefined;
}

/** The waits for one name and key. */
interface Channel {
  /** Leaves out the waits that nothing reads, until something does. */
  waits: Wait[];
  /** The signals that no wait has received, oldest first. */
  unread: Signal[];
  /** A signal that went to the callback of a lost race, whose variables may be out of use. */
  spent?: { signal: Signal; changes: Changes } | undefined;
}

interface Signal {
  entry: JournalEntry;
  senders: string[];
}

/** A signal, and the wait that can take it. */
interface Offer {
  signal: Signal;
  wait: Wait;
  /** The callback for which a wait that has lost its race still takes it. */
  effect?: Callback | undefined;
}

export class Signals {
  /** The calls whose outcome must be known before the next signal can be delivered. */
  blockers: Call[] = [];

  private readonly channels = new Map<string, Channel>();
  /** The channels in which a wait may have a signal to take, or need a call. */
  private readonly changed = new Set<string>();
  /** The waits that have a call. */
  private readonly fetching = new Set<Wait>();
  private waits = 0;

  constructor(private readonly host: SignalHost) {}

  /** The IDs of the calls whose signals the code has not received. */
  get unread(): string[] {
    return [...this.channels.values()].flatMap(({ unread }) => unread.map((it) => it.entry.step));
  }

  wait(name: string, spec: CallSpec, result: Result): void {
    const key = `${spec.target} ${spec.args?.json}`;
    const wait = { name, spec, result, key, number: this.waits++ };
    this.enter(key, wait);
    this.fetch(key, wait);
  }

  /** Returns the next delivery, if any. Call it when the code is idle, so that races are decided. */
  next(): (() => void) | undefined {
    let oldest: Offer | undefined;
    this.blockers = [];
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
    const channel = this.channels.get(key) ?? { waits: [], unread: [] };
    this.channels.set(key, channel);
    return channel;
  }

  private enter(key: string, wait: Wait): void {
    const { waits } = this.channel(key);
    if (wait.result.isSettled || waits.includes(wait)) return;
    waits.splice(waits.findLastIndex(({ number }) => number < wait.number) + 1, 0, wait);
    this.changed.add(key);
  }

  private fetch(key: string, wait: Wait): void {
    const { name, spec, result } = wait;
    const fetch: Wait["fetch"] = {};
    const settle = (entry: JournalEntry) => {
      const isCurrent = wait.fetch === fetch;
      if (isCurrent) this.endFetch(wait);
      this.changed.add(key);
      if (entry.status === "succeeded") {
        this.channel(key).unread.push({ entry, senders: sendersOf(wait) });
        if (spec.signal?.aborted) result.settle({ step: entry.step, status: "cancelled" });
      } else if (isCurrent) result.settle(entry);
    };
    wait.fetch = fetch;
    this.fetching.add(wait);
    fetch.call = this.host.fetch(name, spec, { settle, reject: (error) => result.reject(error) });
  }

  /** Returns the channel's offer, or else a function that makes a call that it needs. */
  private update(key: string): Offer | (() => void) | undefined {
    const channel = this.channel(key);
    const { unread, spent } = channel;
    channel.waits = channel.waits.filter(({ result }) => !result.isSettled);
    const live = channel.waits.filter(isLive);
    spent?.changes.finish();
    if (spent && live[0]) {
      if (spent.changes.areLostTo(effectOf(live[0]))) unread.unshift(spent.signal);
      channel.spent = undefined;
    }
    channel.waits = channel.waits.filter((wait) => {
      const { node } = wait.result;
      if (node.isRead && node.isWanted) return true;
      const effect = effectOf(wait);
      if (live.some((it) => isSameCode(effect, effect && effectOf(it)))) wait.isReplaced = true;
      else if (effect) return true;
      // Open calls are limited. A wait with a timeout keeps its call, and with it its deadline.
      if (node.isRead && live.length > 0 && !fieldsOf(wait).expires) this.detach(wait);
      node.whenRead(() => this.enter(key, wait));
      return false;
    });
    for (const signal of unread) {
      const accepts = (wait: Wait) => allows(sendersOf(wait), signal.senders);
      const wait = live.find(accepts);
      if (wait) return { signal, wait };
      const listener = channel.waits.findLast((it) => accepts(it) && effectOf(it));
      if (listener) return { signal, wait: listener, effect: effectOf(listener) };
    }
    const callless = channel.waits.find(({ fetch }) => !fetch);
    if (callless) return () => this.fetch(key, callless);
    if (channel.waits.length + unread.length === 0 && !channel.spent) this.channels.delete(key);
    return undefined;
  }

  /** Whether another wait has an older signal on its way, or may have. */
  private isOvertaking(offer: Offer): boolean {
    const time = timeOf(offer);
    if (time === -Infinity) return false;
    let isLater = false;
    for (const wait of this.fetching) {
      const call = wait.fetch?.call;
      const entry = call && wait.key !== offer.wait.key ? this.host.lookAhead(call) : undefined;
      const mayBeOlder = entry === "unknown" || (entry?.signal_at_ms ?? Infinity) < time;
      // A wait that has a signal to take will not receive an older one from the server.
      if (!call || !mayBeOlder || !isLive(wait) || this.changed.has(wait.key)) continue;
      if (entry === "unknown") this.blockers.push(call);
      isLater = true;
    }
    return isLater;
  }

  private deliver({ signal, wait, effect }: Offer): void {
    const channel = this.channel(wait.key);
    channel.unread.splice(channel.unread.indexOf(signal), 1);
    if (effect) channel.spent = { signal, changes: new Changes(effect) };
    this.detach(wait);
    wait.result.settle(signal.entry);
  }

  private detach(wait: Wait): void {
    const call = wait.fetch?.call;
    this.endFetch(wait);
    if (call) this.host.cancel(call);
  }

  private endFetch(wait: Wait): void {
    wait.fetch = undefined;
    this.fetching.delete(wait);
  }
}

function isLive({ result, spec }: Wait): boolean {
  return result.node.isRead && result.node.isWanted && !spec.signal?.aborted;
}

/** Returns the callback for which a wait that has lost its race still takes a signal. */
function effectOf(wait: Wait): Callback | undefined {
  return wait.isReplaced || wait.spec.signal?.aborted ? undefined : wait.result.node.effect;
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
