// The IDs and fingerprints by which replay recognizes a call.

import { createHash } from "node:crypto";

/** Leaves room for a counter within the 64 characters of a step ID. */
const STEM_CHARS_MAX = 53;
const SUFFIX_DIGITS = 8;
const FINGERPRINT_DIGITS = 16;

export class CallIds {
  private readonly counters = new Map<string, number>();
  private readonly prefix: string;

  constructor(step: string) {
    this.prefix = step === "main" ? "" : `${step}.`;
  }

  /** Returns the next ID for a name that includes its scopes. */
  next(name: string): string {
    let stem = (this.prefix + name).replace(/[^\w.-]/gu, "_");
    if (!/^[A-Za-z0-9]/.test(stem)) stem = `x${stem}`;
    if (stem.length > STEM_CHARS_MAX) {
      stem = `${stem.slice(0, STEM_CHARS_MAX - SUFFIX_DIGITS - 1)}_${digest(stem, SUFFIX_DIGITS)}`;
    }
    const count = (this.counters.get(stem) ?? 0) + 1;
    this.counters.set(stem, count);
    return `${stem}-${count}`;
  }
}

/** Digests a target and its decoded arguments, ignoring the order of keys. */
export function fingerprint(target: string, args: unknown): string {
  return digest(canonical([target, args]), FINGERPRINT_DIGITS);
}

function canonical(value: unknown): string {
  if (typeof value === "string") return JSON.stringify(value);
  if (typeof value !== "object" || value === null) return String(value);
  if (Array.isArray(value)) return `[${value.map(canonical).join(",")}]`;
  const fields = Object.keys(value)
    .sort()
    .map((key) => `${JSON.stringify(key)}:${canonical((value as Record<string, unknown>)[key])}`);
  return `{${fields.join(",")}}`;
}

function digest(text: string, digits: number): string {
  return createHash("sha256").update(text).digest("hex").slice(0, digits);
}
