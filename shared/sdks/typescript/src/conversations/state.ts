// Encodes a conversation's state, and refuses one that the next turn would not get back.

import { decode } from "../codec.js";
import { EncodingError, Permanent } from "../errors.js";
import { packExact } from "../values/pack.js";
import { unpack } from "../values/unpack.js";

/** The server's limit on a call. */
const STATE_BYTES_MAX = 16 << 20;

export function encodeState(name: string, state: unknown): string {
  if (typeof state !== "object" || state === null) {
    const found = state === null || state === undefined ? state : `a ${typeof state}`;
    throw new Permanent(
      `the state of ${name} is changed in place, so it cannot be ${found}; use an array or an ` +
        "object, as in state: () => ({ count: 0 })",
    );
  }
  // An array lists its other properties after its indexes.
  const last = Array.isArray(state) && Object.keys(state).at(-1);
  if (last && !/^\d+$/.test(last)) {
    const reason = "the state is an array; for an object, set the option state: () => ({})";
    throw new EncodingError(`state.${last}`, reason);
  }
  const { json } = packExact(state, "state");
  const bytes = Buffer.byteLength(json);
  if (bytes <= STATE_BYTES_MAX) return json;
  throw new Permanent(
    `the state of ${name} has ${bytes} bytes, and the limit is ${STATE_BYTES_MAX}; drop or ` +
      "summarise old messages",
  );
}

/** Returns a copy, because `initial` may return the same objects for every key. */
export function initialState(name: string, initial: () => unknown): unknown {
  return unpack(decode(encodeState(name, initial())), "state");
}
