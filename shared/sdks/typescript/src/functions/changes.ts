// Lets a new build use a recorded result although the call's arguments have changed.

import type { Call } from "./call.js";
import { stemOf } from "./identity.js";
import { BATCH_MAX, type Description, type SyncRequest } from "./protocol.js";
import { Trace } from "./recorded.js";

/** The size of the changed arguments that one replay sends. A loop's later calls add little. */
const COMPARED_BYTES_MAX = 2 << 20;

/** The calls that other builds have recorded, and those that this code makes differently. */
export class ChangedCalls {
  /** A call that has taken the result of a later one, because it was inserted before that. */
  inserted: Call | undefined;

  private readonly builds = new Map<string, string>();
  private readonly recorded = new Set<string>();
  private readonly open = new Map<string, Description>();
  /** The changed calls by their recorded arguments. */
  private readonly displaced = new Map<string, Call>();
  /** The changed calls that the server has yet to be told about, and new ones to compare. */
  private readonly unreported: Call[] = [];
  /** The latest changed call of each step, until a new call of that step follows it. */
  private readonly latest = new Map<string, Call>();
  private readonly kept = new Set<Call>();
  /** The calls whose arguments are sent with their report. */
  private readonly compared = new Set<Call>();
  private room = COMPARED_BYTES_MAX;

  note(id: string, description: Description): void {
    const { fingerprint, other_build } = description;
    if (!other_build) return;
    if (!("status" in description)) this.open.set(id, description);
    this.builds.set(id, other_build);
    this.recorded.add([other_build, stemOf(id), fingerprint].join(" "));
  }

  isOfOtherBuild(id: string): boolean {
    return this.builds.has(id);
  }

  /** Returns whether `call` may receive an entry that has another fingerprint. */
  accept(entry: Description & { step: string }, call: Call): boolean {
    // If the order depends on more than the journal, only the arguments identify a call.
    const isOrdered = !call.trace.isUnordered && !Trace.parse(entry.hint).isUnordered;
    // These arguments belong to another entry, so calls were inserted, removed or reordered.
    const isShifted = this.recorded.has([entry.other_build, call.stem, call.fingerprint].join(" "));
    if (!entry.may_differ || !isOrdered || isShifted) return false;
    this.displaced.set(`${call.stem} ${entry.fingerprint}`, call);
    this.latest.set(call.stem, call);
    this.kept.add(call);
    this.add(call);
    return true;
  }

  /** Lets an open call finish with its recorded arguments. Otherwise the server refuses it. */
  acceptOpen(call: Call): void {
    const record = this.open.get(call.id);
    if (record?.fingerprint && record.fingerprint !== call.fingerprint) {
      this.accept({ ...record, step: call.id }, call);
    }
  }

  /** Notices a new call with the arguments for which an earlier call has received the result. */
  checkNew(call: Call): void {
    if (this.displaced.size === 0) return;
    this.inserted ??= this.displaced.get(`${call.stem} ${call.fingerprint}`);
    const latest = this.latest.get(call.stem);
    this.latest.delete(call.stem);
    if (!latest || !this.compared.has(latest)) return;
    if (!this.unreported.includes(latest)) this.unreported.push(latest);
    this.add(call);
  }

  /** Returns a request with the next calls. The server compares those of the same step. */
  nextReport(): Pick<SyncRequest, "changed" | "arguments"> | undefined {
    const { unreported } = this;
    if (unreported.length === 0) return undefined;
    unreported.sort((a, b) => Number(a.stem > b.stem) - Number(a.stem < b.stem));
    const calls = unreported.slice(0, BATCH_MAX);
    // Batches overlap, so that neighbours are always compared.
    unreported.splice(0, unreported.length > BATCH_MAX ? BATCH_MAX - 1 : BATCH_MAX);
    const changed = calls.filter((call) => this.kept.has(call)).map((call) => call.id);
    const compared = calls.filter((call) => this.compared.has(call));
    const entries = compared.map((call) => [call.id, call.spec.args]);
    return changed.length > 0 ? { changed, arguments: Object.fromEntries(entries) } : undefined;
  }

  private add(call: Call): void {
    this.unreported.push(call);
    if (!call.spec.isHandler || call.bytes > this.room) return;
    this.room -= call.bytes;
    this.compared.add(call);
  }
}
