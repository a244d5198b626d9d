// The recorded calls that replayed code has not made yet.

import type { Call } from "./call.js";
import { stemOf } from "./identity.js";
import type { Description } from "./protocol.js";

/** Starts the hint of a call whose own output lists its changes to the context, even if none. */
export const WRITER_MARK = "!";

/** Returns the part of a hint that says how a call can be found if the order of calls varies. */
export function orderHint({ isOrdered, repeats }: Call): string {
  return (isOrdered ? "" : "~") + (repeats > 0 ? `#${repeats}` : "");
}

/** Whether a recorded call was made in a turn, so that every replay makes it at the same point. */
export function wasOrdered({ hint = "" }: Description): boolean {
  return !/^!?~/.test(hint);
}

export class RecordedCalls {
  readonly ids = new Set<string>();
  private readonly records = new Map<string, Description>();
  /** The IDs of the records that have the same name and arguments. */
  private readonly twins = new Map<string, Set<string>>();

  add(id: string, { fingerprint, hint, other_build }: Description): void {
    this.delete(id);
    this.ids.add(id);
    this.records.set(id, { fingerprint, hint, other_build });
    const key = `${stemOf(id)} ${fingerprint}`;
    this.twins.set(key, (this.twins.get(key) ?? new Set()).add(id));
  }

  get(id: string): Description | undefined {
    return this.records.get(id);
  }

  delete(id: string): boolean {
    const record = this.records.get(id);
    if (!record) return false;
    const key = `${stemOf(id)} ${record.fingerprint}`;
    if (this.twins.get(key)?.delete(id) && !this.twins.get(key)?.size) this.twins.delete(key);
    this.ids.delete(id);
    return this.records.delete(id);
  }

  /** Finds a call by its name and arguments, and by its place among identical calls. */
  find(call: Call, countsRepeats: boolean): string | undefined {
    const twins = [...(this.twins.get(call.identity) ?? [])];
    if (!countsRepeats) return twins.sort((one, other) => numberOf(one) - numberOf(other))[0];
    const repeatsOf = (id: string) => Number(this.records.get(id)?.hint?.split("#")[1] ?? 0);
    return twins.find((id) => repeatsOf(id) === call.repeats);
  }
}

function numberOf(id: string): number {
  return Number(id.slice(id.lastIndexOf("-") + 1));
}
