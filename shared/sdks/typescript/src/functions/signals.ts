// Passes each signal to a wait whose result the code will receive.
//
// The server gives a signal to the oldest open wait, and cannot know that it has lost a race. So a
// wait is kept apart from the call that fetches a signal for it.
//
// The server also buffers each name separately, so an older signal of another name may have a later
// entry. A signal is held back until the other waits have had their chance.

import type { Call, CallSpec, Receiver } from "./call.js";
import { type Callback, Changes, isSameCode } from "./callbacks.js";
import { helpersOf, Loan } from "./loans.js";
import type { PromiseNode } from "./promises.js";
import type { JournalEntry } from "./protocol.js";
import type { Result } from "./result.js";

export interface SignalHost {
  /** Makes a call for a wait. Returns `undefined` if the code can make no more calls. */
  fetch(name: string, spec: CallSpec, receiver: Receiver): Call | undefined;
  cancel(call: Call): void;
  hasEnded(): boolean;
  /** Returns the undelivered entry of a call, or "unknown" if the server may have one to report. */
  lookAhead(call: Call): JournalEntry | "unknown" | undefined;
  fail(error: Error): void;
  warn(message: string): void;
}

interface Wait {
  readonly name: string;
  readonly spec: CallSpec;
  readonly result: Result;
  readonly number: number;
  readonly key: string;
  /** Whether a later wait with the same callback or helper has taken its place. */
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
  /** The loans that have signals of this channel, and may still return them. */
  loans: Set<Loan<Signal>>;
  /** The last loan whose helper has consumed a signal by returning nothing. */
  acted?: Loan<Signal> | undefined;
}

interface Signal {
  entry: JournalEntry;
  senders: string[];
  key: string;
  /** Its place in the order of arrival. */
  number: number;
  /** The loan that has returned it. */
  loan?: Loan<Signal>;
}

/** A signal, and the wait that can take it. */
interface Offer {
  signal: Signal;
  wait: Wait;
  /** The callback for which a wait that has lost its race still takes it. */
  effect?: Callback | undefined;
  /** Otherwise, the helper for which it does. */
  helper?: PromiseNode | undefined;
}

export class Signals {
  /** The calls whose outcome must be known before the next signal can be delivered. */
  blockers: Call[] = [];
  /** Set while the function continues as new. Its successor gets the signals that are left. */
  isSealed = false;

  private readonly channels = new Map<string, Channel>();
  /** The channels in which a wait may have a signal to take, or need a call. */
  private readonly changed = new Set<string>();
  /** The waits that have a call. */
  private readonly fetching = new Set<Wait>();
  private readonly loans = new WeakMap<PromiseNode, Loan<Signal>>();
  private readonly warned = new Set<string>();
  /** The signals that went to a branch after the function had returned. */
  private readonly late: Signal[] = [];
  private waits = 0;
  private arrivals = 0;

  constructor(private readonly host: SignalHost) {}

  /** The IDs of the calls whose signals the code has not received, oldest first. */
  get unread(): string[] {
    const signals = [...this.channels.values()].flatMap(({ unread, loans }) => [
      ...[...loans].flatMap((loan) => (loan.state === "unread" ? loan.signals : [])),
      ...unread,
    ]);
    const byAge = (one: Signal, other: Signal) =>
      (one.entry.signal_at_ms ?? 0) - (other.entry.signal_at_ms ?? 0) || one.number - other.number;
    return [...new Set([...signals, ...this.late])].sort(byAge).map(({ entry }) => entry.step);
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
    if (this.isSealed) return undefined;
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
    const channel = this.channels.get(key) ?? { waits: [], unread: [], loans: new Set() };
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
        const signal = { entry, senders: sendersOf(wait), key, number: this.arrivals++ };
        this.channel(key).unread.push(signal);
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
    const ready = this.reviewLoans(channel, live);
    channel.waits = channel.waits.filter((wait) => {
      const { node } = wait.result;
      if (node.isRead && node.isWanted) return true;
      const effect = effectOf(wait);
      const helper = helperOf(wait);
      const replaces = (it: Wait) =>
        effect
          ? isSameCode(effect, effectOf(it))
          : helpersOf(it.result.node).some(({ site }) => site === helper?.site);
      if (helper && this.loans.has(helper)) return true;
      if ((effect || helper) && live.some(replaces)) wait.isReplaced = true;
      else if (effect || helper) return true;
      // Open calls are limited. A wait with a timeout keeps its call, and with it its deadline.
      if (node.isRead && live.length > 0 && !fieldsOf(wait).expires) this.detach(wait);
      node.whenRead(() => this.enter(key, wait));
      return false;
    });
    for (const signal of unread) {
      const accepts = (wait: Wait) => allows(sendersOf(wait), signal.senders);
      const wait = ready.find(accepts);
      if (wait) return { signal, wait };
      const listener = channel.waits.findLast((it) => accepts(it) && effectOf(it));
      if (listener) return { signal, wait: listener, effect: effectOf(listener) };
      const borrower = channel.waits.findLast((it) => accepts(it) && !isLive(it) && helperOf(it));
      if (borrower && !signal.loan) return { signal, wait: borrower, helper: helperOf(borrower) };
    }
    const callless = channel.waits.find(({ fetch }) => !fetch);
    if (callless) return () => this.fetch(key, callless);
    const size = channel.waits.length + unread.length + channel.loans.size;
    if (size === 0 && !channel.spent && !channel.acted) this.channels.delete(key);
    return undefined;
  }

  /** Takes back the signals that live waits can use. Returns the waits that may receive one now. */
  private reviewLoans(channel: Channel, live: Wait[]): Wait[] {
    let ready = live;
    for (const loan of channel.loans) {
      const isSuccessor = ({ result }: Wait) => loan.successorOf(result.node) !== undefined;
      const takes = (wait: Wait) =>
        (loan.state === "unread" || isSuccessor(wait)) &&
        loan.signals.some((it) => it.key === wait.key && allows(sendersOf(wait), it.senders));
      if (loan.state === "running") {
        // The helper may yet return its signal, which a newer one must not overtake.
        const isOwn = ({ result }: Wait) => result.node.origin === loan;
        ready = ready.filter((wait) => isOwn(wait) || !isSuccessor(wait));
      } else if (loan.state !== "unread" && loan.state !== "answered") {
        if (loan.state === "acted") channel.acted = loan;
        channel.loans.delete(loan);
      } else if (ready.some(takes)) this.takeBack(loan);
    }
    const repeated = live.find(({ result }) => channel.acted?.successorOf(result.node));
    if (repeated && !this.warned.has(repeated.name)) {
      this.warned.add(repeated.name);
      this.host.warn(
        `${repeated.name} went to an async function that had lost its race and returned nothing, ` +
          "so the next call of that function does not receive it. If it should, return the payload",
      );
    }
    if (live.length > 0) channel.acted = undefined;
    return ready;
  }

  private takeBack(loan: Loan<Signal>): void {
    loan.state = "returned";
    for (const signal of loan.signals) {
      const { unread, loans } = this.channel(signal.key);
      signal.loan = loan;
      unread.splice(unread.findLastIndex(({ number }) => number < signal.number) + 1, 0, signal);
      loans.delete(loan);
      this.changed.add(signal.key);
    }
  }

  private lend(signal: Signal, { name, result }: Wait, helper: PromiseNode): void {
    const loan: Loan<Signal> =
      this.loans.get(helper) ??
      new Loan(name, result.node, helper, {
        onChange: () => {
          for (const { key } of loan.signals) this.changed.add(key);
        },
        fail: (error) => this.host.fail(error),
      });
    this.loans.set(helper, loan);
    this.channel(signal.key).loans.add(loan);
    loan.add(signal, result.node);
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

  private deliver({ signal, wait, effect, helper }: Offer): void {
    const channel = this.channel(wait.key);
    channel.unread.splice(channel.unread.indexOf(signal), 1);
    if (this.host.hasEnded()) this.late.push(signal);
    if (effect) channel.spent = { signal, changes: new Changes(effect) };
    else if (helper) this.lend(signal, wait, helper);
    else signal.loan?.passTo(wait.result.node);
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

/** Returns the outermost async function that a wait which has lost its race would continue. */
function helperOf(wait: Wait): PromiseNode | undefined {
  if (wait.isReplaced || wait.spec.signal?.aborted) return undefined;
  return helpersOf(wait.result.node).at(-1);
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
