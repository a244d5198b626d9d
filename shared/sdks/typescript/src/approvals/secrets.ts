// Recognises credentials. They are neither stored nor digested, so they can be rotated.

/** Stands for a value that can change without a new approval. */
export const NOT_COVERED = "(not covered by this approval)";

/** Matches the last words of a name, so `passwordLength` and `tokenCount` are ordinary data. */
const SECRET_NAME = new RegExp(
  `(^|_)(${[
    "(db|pg)?pass(word|wd|phrase)?(_hash)?|pwd|secrets?(_value)?|credentials?|creds",
    "auth|authorization|cookies?|dsn|jwt|cvv|cvc",
    "(api|access|private|secret|signing|encryption|master|service|license)_?keys?",
    "(api|access|auth|bearer|bot|id|oauth|refresh|secret|security|session)_?tokens?",
  ].join("|")})$`,
);
/** Such a string may be a credential, or else a currency or a page, so it is covered but not shown. */
const DOUBTFUL_NAME = /(^|_)tokens?$/;
const SECRET_VARIABLE = /_(KEY|TOKEN)$/;
/** A shorter value of an environment variable would match ordinary text. */
const VARIABLE_CHARS_MIN = 8;

const SECRET_TEXT = new RegExp(
  [
    /\b(?:[sr]k[-_](?:live|test|proj|ant)[-_]|whsec_|github_pat_|xox[a-z]-)[\w-]+/,
    /\b(?:sk-|gh[a-z]_|hf_|glpat-|AIza)[\w-]{20,}|\b(?:AKIA|ASIA)[A-Z0-9]{16}\b/,
    /\beyJ[\w-]{8,2000}\.eyJ[\w-]+\.[\w-]*|\bBearer [\w.~+/=-]{16,}/,
    /-----BEGIN [A-Z ]*PRIVATE KEY[\s\S]*/,
    /(?<=:\/\/[^/@\s:]{0,200}:)[^/\s]+(?=@)/,
  ]
    .map(({ source }) => source)
    .join("|"),
  "g",
);
/** A field of a query or a connection string. */
const SETTING = /(?<![\w-])([\w-]{1,40})=[^&;\s]+/g;

export function isSecret(name: string, value: unknown): boolean {
  return typeof value !== "boolean" && value !== null && SECRET_NAME.test(wordsOf(name));
}

export function isDoubtful(name: string): boolean {
  return DOUBTFUL_NAME.test(wordsOf(name));
}

/** Returns the credentials in this process's environment. */
export function environmentSecrets(): string[] {
  return Object.keys(process.env)
    .filter((name) => isSecretVariable(name))
    .map((name) => process.env[name] ?? "")
    .filter(({ length }) => length >= VARIABLE_CHARS_MIN);
}

export function isSecretVariable(name: string): boolean {
  return !/^(OLD)?PWD$/.test(name) && (SECRET_VARIABLE.test(name) || isSecret(name, ""));
}

/** Replaces the credentials within a string. */
export function redact(text: string, known: string[]): string {
  return known
    .reduce((rest, secret) => rest.replaceAll(secret, NOT_COVERED), text)
    .replace(SETTING, (setting, name: string) =>
      isSecret(name, "") || isDoubtful(name) ? `${name}=${NOT_COVERED}` : setting,
    )
    .replace(SECRET_TEXT, NOT_COVERED);
}

function wordsOf(name: string): string {
  return name
    .replace(/([a-z\d])([A-Z])/g, "$1_$2")
    .replace(/[^A-Za-z\d]+/g, "_")
    .toLowerCase();
}
