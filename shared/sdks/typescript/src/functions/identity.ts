// The IDs and fingerprints by which replay recognizes a call.

import { hash } from "node:crypto";
import { SPECIAL } from "../codec.js";

/** Leaves room for a counter within the 64 characters of a step ID. */
const STEM_CHARS_MAX = 53;
const SUFFIX_DIGITS = 8;
const FINGERPRINT_DIGITS = 16;
/** Follows the ID of a callback in that of its wait, which has no counter of its own. */
export const WAIT_SUFFIX = ".wait";
/** Starts the stem of such an ID. No name can produce it. */
const WHOLE = "=";

export class CallIds {
  /** By stem, the number up to which all are taken. */
  private readonly counters = new Map<string, number>();
  /** The IDs that were taken ahead of their counters. */
  private readonly early = new Set<string>();
  private readonly prefix: string;

  /** The calls of a cleanup step have its `verbatim` ID before the IDs that `main` would use. */
  constructor(
    step: string,
    private readonly verbatim = "",
  ) {
    this.prefix = step === "main" ? "" : `${step}.`;
  }

  /** Returns the part of an ID before its counter, for a name that includes its scopes. */
  stem(name: string, id?: string): string {
    if (id) return stemOf(id);
    let stem = (this.prefix + name).replace(/[^\w.-]/gu, "_");
    if (!/^[A-Za-z0-9]/.test(stem)) stem = `x${stem}`;
    if (stem.length > STEM_CHARS_MAX) {
      stem = `${stem.slice(0, STEM_CHARS_MAX - SUFFIX_DIGITS - 1)}_${digest(stem, SUFFIX_DIGITS)}`;
    }
    return this.verbatim + stem;
  }

  /** Returns the lowest ID that is free, and not among `reserved`. */
  peek(stem: string, reserved?: Set<string>): string {
    if (stem.startsWith(WHOLE)) return stem.slice(WHOLE.length);
    for (let count = (this.counters.get(stem) ?? 0) + 1; ; count++) {
      const id = `${stem}-${count}`;
      if (!(this.early.size > 0 && this.early.has(id)) && !reserved?.has(id)) return id;
    }
  }

  take(id: string): void {
    const stem = stemOf(id);
    let count = this.counters.get(stem) ?? 0;
    if (id === `${stem}-${count + 1}`) count++;
    else this.early.add(id);
    while (this.early.size > 0 && this.early.delete(`${stem}-${count + 1}`)) count++;
    this.counters.set(stem, count);
  }
}

export function stemOf(id: string): string {
  return id.endsWith(WAIT_SUFFIX) ? WHOLE + id : id.slice(0, id.lastIndexOf("-"));
}

/** Digests a target and its decoded arguments, ignoring the order of keys. */
export function fingerprint(target: string, args: unknown): string {
  return digest(canonical([target, args]), FINGERPRINT_DIGITS);
}

function canonical(value: unknown): string {
  if (typeof value === "string") return SPECIAL.test(value) ? JSON.stringify(value) : `"${value}"`;
  if (typeof value !== "object" || value === null) return String(value);
  if (Array.isArray(value)) return `[${value.map(canonical).join(",")}]`;
  let fields = "";
  for (const key of Object.keys(value).sort()) {
    fields += `${fields && ","}${canonical(key)}:${canonical((value as Record<string, unknown>)[key])}`;
  }
  return `{${fields}}`;
}

export function digest(
  text: string,
  digits: number,
  encoding: "hex" | "base64url" = "hex",
): string {
  return hash("sha256", text, encoding).slice(0, digits);
}
