// Selects the response headers to store.

/** Leaves room for the body in a failure's data. */
export const ERROR_HEADERS_BYTES_MAX = 4000;
/** Matches the last words of a name, so `password-length` and `token-count` are ordinary data. */
const CREDENTIAL_WORDS = new RegExp(
  `(^|_)(${[
    "(db|pg)?pass(word|wd|phrase)?(_hash)?|pwd|secrets?(_value)?|credentials?|creds",
    "auth|authorization|cookies?|dsn|jwt|cvv|cvc",
    "(api|access|private|secret|signing|encryption|master|service|license)_?keys?",
    "(api|access|auth|bearer|bot|id|oauth|refresh|secret|security|session)_?tokens?",
  ].join("|")})$`,
);
const CREDENTIAL =
  /(?<!idempotency-)key$|token$|session|signature|assertion|authentication|cookie/i;

type Header = [name: string, value: string];

/** Leaves out credentials, and then the longest headers until the rest fit. */
export function storedHeaders(headers: Header[], bytesMax = Infinity): Header[] {
  const kept = headers.filter(([name, value]) => {
    const words = name.replace(/([a-z\d])([A-Z])/g, "$1_$2").replace(/[^A-Za-z\d]+/g, "_");
    if (CREDENTIAL_WORDS.test(words.toLowerCase()) || CREDENTIAL.test(name)) return false;
    return typeof value === "string" && !/\bBearer \S{16}/.test(value);
  });
  while (Buffer.byteLength(JSON.stringify(kept)) > bytesMax) {
    const lengths = kept.map((it) => it.join().length);
    kept.splice(lengths.indexOf(Math.max(...lengths)), 1);
  }
  return kept;
}
