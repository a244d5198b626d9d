// Judges the `then` callback of a wait that has lost its race.
//
// `.then(() => "signal")` only labels a result that nothing will read, so the wait is abandoned.
// `.then(() => { stopped = true; })` is how the code receives the signal, so it has to run.

import { digestCaptures } from "./captures.js";

export type Callback = (value: never) => unknown;

const ARROW = /^(?:async\s*)?(?:\(.*?\)|[\w$]+)\s*=>\s*/s;
const RETURNS_VALUE = /\breturn\b[ \t]*[^\s;}]/;
const ASSIGNMENT =
  /^\(?\s*(?:void\b(?!\s*0)|\+\+|--|[\w$.#[\]]+\s*(?:\+\+|--|[-+|&?]{0,2}=(?![=>])))/;
const CALL = /^[\w$.#?]+\(/;

/** Whether a callback produces no result for a race. Running it to find out would be visible. */
export function isForEffect(callback: Callback): boolean {
  const source = Function.prototype.toString.call(callback);
  if (source.includes("[native code]")) return false;
  const head = ARROW.exec(source)?.[0];
  const body = source.slice(head?.length ?? source.indexOf("{", source.indexOf(")")));
  if (body.startsWith("{")) return /[\w$]/.test(body) && !RETURNS_VALUE.test(body);
  return ASSIGNMENT.test(body) || (callback.length === 0 && CALL.test(body));
}

export function isSameCode(one: Callback | undefined, other: Callback | undefined): boolean {
  return one !== undefined && String(one) === String(other);
}

/** The variables that a callback has changed. Create it just before the callback runs. */
export class Changes {
  private readonly before: string[];
  private changed: number[] | undefined;

  constructor(private readonly callback: Callback) {
    this.before = digestCaptures(callback) ?? [];
  }

  /** Call it once the callback has run. */
  finish(): void {
    if (this.changed) return;
    const after = digestCaptures(this.callback) ?? [];
    this.changed = [...after.keys()].filter((index) => after[index] !== this.before[index]);
  }

  /** Whether the same code has fresh variables in their place, as in the next round of a loop. */
  areLostTo(successor: Callback | undefined): boolean {
    if (!successor || !this.changed?.length || !isSameCode(this.callback, successor)) return false;
    const [old, fresh] = [this.callback, successor].map((it) => digestCaptures(it) ?? []);
    return this.changed.every((index) => old?.[index] !== fresh?.[index]);
  }
}
