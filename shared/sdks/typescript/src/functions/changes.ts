// Reports the calls that a new build makes with other arguments than those of their records.
//
// The code receives their results at once. Before it can act on them, the server compares the
// arguments, and ends the attempt unless only editable ones have changed.

import { decodeSnapshot } from "../codec.js";
import type { Call } from "./call.js";
import { stemOf } from "./identity.js";
import { sizeOf } from "./patches.js";
import { BATCH_MAX, type ChangedCall, type Description } from "./protocol.js";
import { wasOrdered } from "./recorded.js";

/** A report takes no further call that would make it larger than this. */
const REPORT_BYTES_MAX = 1 << 20;

/** The calls that other builds have recorded, and those that this code makes differently. */
export class ChangedCalls {
  /** A call that has taken the result of a later one, because it was inserted before that. */
  inserted: Call | undefined;
  /** Whether an unreported call has nothing editable, so that the replay is about to end. */
  isUrgent = false;

  private readonly builds = new Map<string, string>();
  private readonly recorded = new Set<string>();
  private readonly open = new Map<string, Description>();
  /** The changed calls by their recorded arguments. */
  private readonly displaced = new Map<string, Call>();
  private readonly unreported: ChangedCall[] = [];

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
    const isOrdered = call.isOrdered && wasOrdered(entry);
    // These arguments belong to another entry, so calls were inserted, removed or reordered.
    const isShifted = this.recorded.has([entry.other_build, call.stem, call.fingerprint].join(" "));
    if (!entry.may_differ || call.isWait || !isOrdered || isShifted) return false;
    this.displaced.set(`${call.stem} ${entry.fingerprint}`, call);
    this.unreported.push(reportOf(call));
    this.isUrgent ||= !call.isModelCall && !call.spec.editable?.length;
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
  }

  nextReport(): { changed: ChangedCall[] } | undefined {
    const { unreported } = this;
    if (unreported.length === 0) return undefined;
    let bytes = 0;
    const end = unreported.findIndex((call, index) => {
      bytes += sizeOf(call);
      return index === BATCH_MAX || (index > 0 && bytes > REPORT_BYTES_MAX);
    });
    this.isUrgent &&= end >= 0;
    return { changed: unreported.splice(0, end < 0 ? unreported.length : end) };
  }
}

function reportOf({ id: step, spec, isModelCall }: Call): ChangedCall {
  if (isModelCall) return { step, is_model_call: true };
  const args = spec.args ? decodeSnapshot(spec.args) : null;
  if (!spec.editable?.length || Array.isArray(args) || args !== Object(args)) return { step, args };
  // The table of types also describes the editable fields.
  const editable = [...spec.editable, "$types"];
  const fixed = Object.entries(args as object).filter(([name]) => !editable.includes(name));
  return { step, editable, args: Object.fromEntries(fixed) };
}
