// Omits the parts of a call's arguments that an earlier call already stored.

import { isDeepStrictEqual } from "node:util";
import type { Shared } from "./protocol.js";

/** A smaller part costs less to repeat than to look up. */
export const SHARED_BYTES_MIN = 256;

export interface Difference {
  sent: unknown;
  shared: Shared;
  savedBytes: number;
}

/** Compares decoded arguments with those of a base. */
export function difference(base: unknown, args: unknown): Difference {
  const shared: Shared = {};
  let savedBytes = 0;
  const share = (pointer: string, part: unknown, length: number | null): boolean => {
    const bytes = sizeOf(part);
    if (bytes < SHARED_BYTES_MIN) return false;
    shared[pointer] = length;
    savedBytes += bytes;
    return true;
  };
  const visit = (old: unknown, value: unknown, pointer: string): unknown => {
    if (pointer !== "" && isDeepStrictEqual(old, value)) {
      return share(pointer, value, null) ? null : value;
    }
    if (typeof old === "string" && typeof value === "string") {
      const prefix = commonPrefix(old, value);
      return share(pointer, prefix, Buffer.byteLength(prefix)) ? value.slice(prefix.length) : value;
    }
    if (Array.isArray(old) && Array.isArray(value)) {
      let length = 0;
      while (length < value.length && isDeepStrictEqual(old[length], value[length])) length++;
      return share(pointer, value.slice(0, length), length) ? value.slice(length) : value;
    }
    if (!isRecord(old) || !isRecord(value)) return value;
    return mapFields(old, value, pointer, visit);
  };
  return { sent: visit(base, args, ""), shared, savedBytes };
}

/** Reverses `difference`, as the server does. */
export function restore(base: unknown, sent: unknown, shared: Shared): unknown {
  const visit = (old: unknown, value: unknown, pointer: string): unknown => {
    const length = shared[pointer];
    if (length === null) return old;
    if (length === undefined) {
      return isRecord(old) && isRecord(value) ? mapFields(old, value, pointer, visit) : value;
    }
    if (Array.isArray(old)) return old.slice(0, length).concat(value);
    return Buffer.from(old as string).toString("utf8", 0, length) + value;
  };
  return visit(base, sent, "");
}

/** Estimates the size of a decoded value as JSON. */
export function sizeOf(value: unknown): number {
  if (typeof value === "string") return Buffer.byteLength(value) + 2;
  if (typeof value !== "object" || value === null) return String(value).length;
  let bytes = 1;
  if (Array.isArray(value)) for (const item of value) bytes += sizeOf(item) + 1;
  else for (const [key, field] of Object.entries(value)) bytes += key.length + sizeOf(field) + 4;
  return bytes;
}

function mapFields(
  old: Record<string, unknown>,
  value: Record<string, unknown>,
  pointer: string,
  visit: (old: unknown, value: unknown, pointer: string) => unknown,
): unknown {
  const fields = Object.entries(value).map(([key, field]) => {
    const path = `${pointer}/${key.replaceAll("~", "~0").replaceAll("/", "~1")}`;
    return [key, Object.hasOwn(old, key) ? visit(old[key], field, path) : field];
  });
  return Object.fromEntries(fields);
}

export function commonPrefix(old: string, value: string): string {
  if (value.startsWith(old)) return old;
  let length = 0;
  while (length < value.length && old[length] === value[length]) length++;
  const splitsPair = (value.codePointAt(length - 1) ?? 0) > 0xffff;
  return value.slice(0, splitsPair ? length - 1 : length);
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}
