// Keeps credentials out of stored response headers.

/** Matches the last words of a name, so `passwordLength` and `tokenCount` are ordinary data. */
const NAME = new RegExp(
  `(^|_)(${[
    "(db|pg)?pass(word|wd|phrase)?(_hash)?|pwd|secrets?(_value)?|credentials?|creds",
    "auth|authorization|cookies?|dsn|jwt|cvv|cvc",
    "(api|access|private|secret|signing|encryption|master|service|license)_?keys?",
    "(api|access|auth|bearer|bot|id|oauth|refresh|secret|security|session)_?tokens?",
  ].join("|")})$`,
);

export function isCredential(name: string): boolean {
  const words = name.replace(/([a-z\d])([A-Z])/g, "$1_$2").replace(/[^A-Za-z\d]+/g, "_");
  return NAME.test(words.toLowerCase());
}
