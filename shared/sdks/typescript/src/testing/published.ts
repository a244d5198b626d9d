// The published values and labels of a simulated task.

import { encode } from "../codec.js";
import { Permanent } from "../errors.js";

/** The server's limit. */
const VALUES_BYTES_MAX = 64 * 1024;

export class PublishedState {
  constructor(
    readonly values: Record<string, unknown> = {},
    readonly labels: Record<string, string> = {},
  ) {}

  /** Returns the state after a call with these arguments, or throws if it would be too large. */
  with(args: unknown): PublishedState {
    const changes = args as Partial<PublishedState>;
    const values = merge(this.values, changes.values);
    if (Buffer.byteLength(encode(values, "values")) > VALUES_BYTES_MAX) {
      throw new Permanent("a task's published values can have 64 KiB together");
    }
    return new PublishedState(values, merge(this.labels, changes.labels));
  }
}

function merge<T>(old: Record<string, T>, changes: Record<string, T> = {}): Record<string, T> {
  return Object.fromEntries(Object.entries({ ...old, ...changes }).filter(([, it]) => it !== null));
}
