// Lets a new build use a recorded result although the call's arguments have changed.

import type { Call } from "./call.js";
import { stemOf } from "./identity.js";
import type { Description } from "./protocol.js";
import { Trace } from "./recorded.js";

/** The calls that other builds have recorded, and those that this code makes differently. */
export class ChangedCalls {
  /** The IDs of the changed calls that the server has yet to be told about. */
  readonly unreported: string[] = [];
  /** A call that has taken the result of a later one, because it was inserted before that. */
  inserted: Call | undefined;

  private readonly builds = new Map<string, string>();
  private readonly recorded = new Set<string>();
  private readonly open = new Map<string, Description>();
  /** The changed calls by their recorded arguments. */
  private readonly displaced = new Map<string, Call>();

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
    this.unreported.push(entry.step);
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
  checkNew({ stem, fingerprint }: Call): void {
    if (this.displaced.size > 0) this.inserted ??= this.displaced.get(`${stem} ${fingerprint}`);
  }
}
