// Passes each signal to a wait whose result the code will receive.
//
// The server gives a signal to the oldest open wait, and cannot know that it has lost a race. So a
// wait is kept apart from the call that fetches a signal for it.

import type { Call, CallSpec, Receiver } from "./call.js";
import type { JournalEntry } from "./protocol.js";
import type { Result } from "./result.js";

export interface SignalHost {
  /** Makes a call for a wait. Returns `undefined` if the code can make no more calls. */
  fetch(name: string, spec: CallSpec, receiver: Receiver): Call | undefined;
  cancel(call: Call): void;
}

interface Wait {
  readonly name: string;
  readonly spec: CallSpec;
  readonly result: Result;
  readonly number: number;
  /** Set while a call is open for it. */
  fetch?: { call?: Call | undefined } | undefined;
}

/** The waits for one name and key. */
interface Channel {
  /** Leaves out the waits that nothing reads, until something does. */
  waits: Wait[];
  /** The signals that no wait has received, oldest first. */
  unread: { entry: JournalEntry; senders: string[] }[];
}

export class Signals {
  private readonly channels = new Map<string, Channel>();
  /** The channels in which a wait may have a signal to take, or need a call. */
  private readonly changed = new Set<string>();
  private waits = 0;

  constructor(private readonly host: SignalHost) {}

  /** The IDs of the calls whose signals the code has not received. */
  get unread(): string[] {
    return [...this.channels.values()].flatMap(({ unread }) => unread.map((it) => it.entry.step));
  }

  wait(name: string, spec: CallSpec, result: Result): void {
    const wait = { name, spec, result, number: this.waits++ };
    const key = `${spec.target} ${spec.args?.json}`;
    this.enter(key, wait);
    this.fetch(key, wait);
  }

  /** Returns the next delivery, if any. Call it when the code is idle, so that races are decided. */
  next(): (() => void) | undefined {
    for (const key of this.changed) {
      const delivery = this.update(key);
      if (delivery) return delivery;
      this.changed.delete(key);
    }
    return undefined;
  }

  /** Rejects the waits that the code may still read. */
  rejectAll(error: unknown): void {
    for (const { waits } of this.channels.values()) {
      for (const { result } of waits) result.reject(error);
    }
    this.channels.clear();
    this.changed.clear();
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
      if (isCurrent) wait.fetch = undefined;
      this.changed.add(key);
      if (entry.status === "succeeded") {
        this.channel(key).unread.push({ entry, senders: sendersOf(wait) });
        if (spec.signal?.aborted) result.settle({ step: entry.step, status: "cancelled" });
      } else if (isCurrent) result.settle(entry);
    };
    wait.fetch = fetch;
    fetch.call = this.host.fetch(name, spec, { settle, reject: (error) => result.reject(error) });
  }

  private update(key: string): (() => void) | undefined {
    const channel = this.channel(key);
    const { unread } = channel;
    channel.waits = channel.waits.filter(({ result }) => !result.isSettled);
    const live = channel.waits.filter(isLive);
    for (const [index, { entry, senders }] of unread.entries()) {
      const wait = live.find((it) => allows(sendersOf(it), senders));
      if (!wait) continue;
      return () => {
        unread.splice(index, 1);
        this.detach(wait);
        wait.result.settle(entry);
      };
    }
    channel.waits = channel.waits.filter((wait) => {
      const { node } = wait.result;
      if (node.isRead && node.isWanted) return true;
      // Open calls are limited. A wait with a timeout keeps its call, and with it its deadline.
      if (node.isRead && live.length > 0 && !fieldsOf(wait).expires) this.detach(wait);
      node.whenRead(() => this.enter(key, wait));
      return false;
    });
    const callless = channel.waits.find(({ fetch }) => !fetch);
    if (callless) return () => this.fetch(key, callless);
    if (channel.waits.length + unread.length === 0) this.channels.delete(key);
    return undefined;
  }

  private detach(wait: Wait): void {
    const call = wait.fetch?.call;
    wait.fetch = undefined;
    if (call) this.host.cancel(call);
  }
}

function isLive({ result, spec }: Wait): boolean {
  return result.node.isRead && result.node.isWanted && !spec.signal?.aborted;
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
