// Matches the calls of replayed code to the recorded ones.
//
// Calls normally come in their recorded order. I/O, or a limiter that other tasks share, can change
// that order, so each call also records a trace of the branch that made it.

import type { Call } from "./call.js";
import { shortDigest } from "./captures.js";
import { stemOf } from "./identity.js";
import type { Description } from "./protocol.js";

/** Keeps a hint within its 128 bytes. */
const DIGESTS_MAX = 12;
/** Starts the hint of a call whose own output lists its changes to the context, even if none. */
export const WRITER_MARK = "!";

export class Trace {
  constructor(
    /** The values that a closure captures, and last the call whose result led to this one. */
    readonly digests: string[],
    /** Whether something other than the journal had made the code continue. */
    readonly isUnordered: boolean,
    /** For a call that follows I/O, orders its branch among those with the same digests. */
    readonly rank: string | undefined,
  ) {}

  static parse(hint = ""): Trace {
    const [, mark, rank, digests = ""] = /^!?(~(\w*):)?(.*)$/.exec(hint) ?? [];
    return new Trace(digests.split(","), !!mark, rank || undefined);
  }

  /** Whether it has the digests of a closure. */
  get hasCaptures(): boolean {
    return this.digests.length > 1;
  }

  /** Adds the digests of a closure. */
  capturing(captures: string[]): Trace {
    const kept = captures.slice(0, DIGESTS_MAX - 2);
    if (captures.length > kept.length) kept.push(shortDigest(captures.slice(kept.length).join()));
    return new Trace([...kept, ...this.digests], this.isUnordered, this.rank);
  }

  /** Whether it has a digest of another trace: in the same place, unless the code has changed. */
  shares({ digests }: Trace, index: number): boolean {
    const digest = digests[index] as string;
    if (digests.length === this.digests.length) return this.digests[index] === digest;
    return this.digests.includes(digest);
  }

  get hint(): string {
    return (this.isUnordered ? `~${this.rank ?? ""}:` : "") + this.digests.join();
  }
}

interface Recorded {
  id: string;
  fingerprint: string | undefined;
  trace: Trace;
}

/** The recorded calls that the code has not made yet. */
export class RecordedCalls {
  readonly ids = new Set<string>();
  /** Whether the recorded order itself depended on more than the journal. */
  isUnordered = false;

  private readonly records = new Map<string, Recorded>();
  private readonly stems = new Map<string, number>();
  /** The records that have the same stem, fingerprint and digests. */
  private readonly twins = new Map<string, Set<Recorded>>();

  add(id: string, { fingerprint, hint }: Description): void {
    this.delete(id);
    const record = { id, fingerprint, trace: Trace.parse(hint) };
    const stem = stemOf(id);
    const key = twinKey(stem, record);
    this.isUnordered ||= record.trace.isUnordered;
    this.ids.add(id);
    this.records.set(id, record);
    this.stems.set(stem, (this.stems.get(stem) ?? 0) + 1);
    this.twins.set(key, (this.twins.get(key) ?? new Set()).add(record));
  }

  delete(id: string): Recorded | undefined {
    const record = this.records.get(id);
    if (!record) return undefined;
    const stem = stemOf(id);
    const key = twinKey(stem, record);
    this.ids.delete(id);
    this.records.delete(id);
    this.stems.set(stem, (this.stems.get(stem) ?? 1) - 1);
    if (this.twins.get(key)?.delete(record) && !this.twins.get(key)?.size) this.twins.delete(key);
    return record;
  }

  get(id: string): Recorded | undefined {
    return this.records.get(id);
  }

  /** Whether only its trace could tell a call from a record. */
  resembles(id: string, call: Call): boolean {
    return stemOf(id) === call.stem && this.records.get(id)?.fingerprint === call.fingerprint;
  }

  /** Returns the first record that could be that of a call. */
  firstFor(call: Call): string | undefined {
    let first: Recorded | undefined;
    for (const record of this.records.values()) {
      const isEqual = !record.fingerprint || record.fingerprint === call.fingerprint;
      if (isEqual && stemOf(record.id) === call.stem) first = earlier(record, first ?? record);
    }
    return first?.id;
  }

  /** Whether a call has a rank, and a record has its whole trace. */
  hasRankOf(call: Call): boolean {
    const { rank } = call.trace;
    const twins = this.twins.get(twinKey(call.stem, call)) ?? [];
    return rank !== undefined && [...twins].some(({ trace }) => trace.rank === rank);
  }

  hasStem(stem: string): boolean {
    return Boolean(this.stems.get(stem));
  }

  /** Returns the ID of a call if it is certain already. `next` is its ID in order of arrival. */
  match(call: Call, next: string): string | undefined {
    const record = this.records.get(next);
    if (record && !record.fingerprint) return next;
    const twins = this.twins.get(twinKey(call.stem, call));
    if (!twins) return undefined;
    const first = record && twins.has(record) ? record : [...twins].reduce(earlier);
    if (call.trace.rank === undefined && first.trace.rank === undefined) return first.id;
    return twins.size === 1 && first.trace.rank === call.trace.rank ? first.id : undefined;
  }

  /**
   * Picks the call that a record stands for, although none matches exactly: the code has changed,
   * or a closure captures a value that varies. Returns `undefined` rather than guess.
   */
  choose(id: string, calls: Iterable<Call>, options: Choice): Call | undefined {
    const record = this.records.get(id);
    if (!record) return undefined;
    const stem = stemOf(id);
    const { fingerprint, trace } = record;
    const candidates = [...calls].filter(
      (call) => call.stem === stem && (!fingerprint || call.fingerprint === fingerprint),
    );
    const isOrdered = options.isOrdered && !this.isUnordered;
    let matches = candidates;
    for (const index of trace.digests.keys()) {
      const isEqual = (call: Call) => call.trace.shares(trace, index);
      const isCause = index === trace.digests.length - 1;
      if (matches.some(isEqual)) matches = matches.filter(isEqual);
      else if (options.mayGrow && (index === 0 || isCause)) return undefined;
      // The captured values point to different calls.
      else if (!isOrdered && !isCause && candidates.some(isEqual)) return undefined;
    }
    const [first] = matches;
    if (!first || matches.length === 1) return first;
    if (trace.rank !== undefined) return this.byRank(record, matches);
    const areAlike = matches.every((call) => areTwins(call, first));
    return areAlike || isOrdered || !trace.hasCaptures ? first : undefined;
  }

  /** Ranks shift with every change to the code, but their order stays. */
  private byRank(record: Recorded, calls: Call[]): Call | undefined {
    const rankOf = ({ trace }: { trace: Trace }) => trace.rank ?? "";
    const ascending = (one: { trace: Trace }, other: { trace: Trace }) =>
      Number(rankOf(one) > rankOf(other)) - Number(rankOf(one) < rankOf(other));
    const twins = [...(this.twins.get(twinKey(stemOf(record.id), record)) ?? [])];
    if (twins.some((twin) => twin !== record && rankOf(twin) === rankOf(record))) return undefined;
    twins.sort(ascending);
    if (twins.length === calls.length) return calls.sort(ascending)[twins.indexOf(record)];
    const ranks = new Set(calls.map((call) => call.trace.rank));
    if (!twins.every((twin) => ranks.has(twin.trace.rank))) return undefined;
    return calls.find((call) => call.trace.rank === record.trace.rank);
  }
}

export interface Choice {
  /** Whether the code may still make the right call, so that a poor match should wait. */
  mayGrow: boolean;
  /** Whether this replay has depended on nothing but the journal. */
  isOrdered: boolean;
}

/** Whether only their ranks or their order can tell two calls apart. */
export function areTwins(one: Call, other: Call): boolean {
  if (one.fingerprint !== other.fingerprint) return false;
  return twinKey(one.stem, one) === twinKey(other.stem, other);
}

function twinKey(stem: string, { fingerprint, trace }: Omit<Recorded, "id">): string {
  return `${stem} ${fingerprint} ${trace.digests}`;
}

function numberOf({ id }: Recorded): number {
  return Number(id.slice(id.lastIndexOf("-") + 1));
}

function earlier(one: Recorded, other: Recorded): Recorded {
  return numberOf(one) < numberOf(other) ? one : other;
}
