// Selects the response headers to store.

import { isCredential } from "../values/credentials.js";

/** Leaves room for the body in a failure's data. */
export const ERROR_HEADERS_BYTES_MAX = 4000;
const CREDENTIAL =
  /(?<!idempotency-)key$|token$|session|signature|assertion|authentication|cookie/i;

type Header = [name: string, value: string];

/** Leaves out credentials, and then the longest headers until the rest fit. */
export function storedHeaders(headers: Header[], bytesMax = Infinity): Header[] {
  const kept = headers.filter(([name, value]) => {
    if (isCredential(name) || CREDENTIAL.test(name)) return false;
    return typeof value === "string" && !/\bBearer \S{16}/.test(value);
  });
  while (Buffer.byteLength(JSON.stringify(kept)) > bytesMax) {
    const lengths = kept.map((it) => it.join().length);
    kept.splice(lengths.indexOf(Math.max(...lengths)), 1);
  }
  return kept;
}
