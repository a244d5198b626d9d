// Omits the parts of a value that an earlier call or a conversation's stored state already has.

import { isDeepStrictEqual } from "node:util";
import { encode } from "../codec.js";
import { isRecord, pointerTo } from "../values/unpack.js";
import type { Copy, Patch } from "./protocol.js";

/** A smaller part costs less to repeat than to look up. */
export const SHARED_BYTES_MIN = 256;
/** The server's limit. */
const COPIES_MAX = 32;
/** How many items, such as a system prompt or a summary, may precede the shared part of an array. */
const LEADING_ITEMS_MAX = 4;
/** How many of a state's arrays are compared with a call's arguments. */
const SOURCES_MAX = 8;

type Fields = Record<string, unknown>;

/** Returns the patch that turns one decoded value into the next. */
export function patch(base: unknown, next: unknown): Patch {
  const copies: Copy[] = [];
  const value = omit(base, next, "", copies);
  return copies.length > 0 ? { value, copies } : { value };
}

/** Returns decoded arguments without the array items that the state has. */
export function shareState(state: unknown, args: unknown): Required<Patch> {
  const sources = arraysOf(state)
    .sort((one, other) => other.items.length - one.items.length)
    .slice(0, SOURCES_MAX);
  const copies: Copy[] = [];
  const visit = (value: unknown, to: string): unknown => {
    if (isRecord(value)) {
      const fields = Object.entries(value).map(([key, it]) => [key, visit(it, pointerTo(to, key))]);
      return Object.fromEntries(fields);
    }
    if (!Array.isArray(value)) return value;
    for (const { pointer, items } of sources) {
      const rest = omitItems(items, value, { to, from: pointer }, copies);
      if (rest !== value) return rest;
    }
    return value;
  };
  return { value: visit(args, ""), copies };
}

/** Returns the arrays that can be reached through objects only. */
export function arraysOf(value: unknown, pointer = ""): { pointer: string; items: unknown[] }[] {
  if (Array.isArray(value)) return [{ pointer, items: value }];
  if (!isRecord(value)) return [];
  return Object.entries(value).flatMap(([key, field]) => arraysOf(field, pointerTo(pointer, key)));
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

function omit(old: unknown, next: unknown, to: string, copies: Copy[]): unknown {
  if (Array.isArray(old) && Array.isArray(next)) return omitItems(old, next, { to }, copies);
  if (isRecord(old) && isRecord(next)) return omitFields(old, next, to, copies);
  if (typeof old !== "string" || typeof next !== "string") return next;
  const prefix = commonPrefix(old, next);
  if (!isWorthCopying(prefix, copies)) return next;
  copies.push({ to, count: Buffer.byteLength(prefix) });
  return next.slice(prefix.length);
}

function omitItems(old: unknown[], next: unknown[], copy: Copy, copies: Copy[]): unknown[] {
  let best = { at: 0, start: 0, count: 0 };
  for (let at = 0; at <= LEADING_ITEMS_MAX; at++) {
    if (best.count >= Math.min(old.length, next.length - at)) break;
    const start = old.findIndex((item) => isSame(item, next[at]));
    if (start < 0) continue;
    let count = 1;
    while (at + count < next.length && isSame(old[start + count], next[at + count])) count++;
    if (count > best.count) best = { at, start, count };
  }
  if (!isWorthCopying(next.slice(best.at, best.at + best.count), copies)) return next;
  copies.push({ ...copy, ...best });
  return next.toSpliced(best.at, best.count);
}

function omitFields(old: Fields, next: Fields, to: string, copies: Copy[]): Fields {
  const keys = Object.keys(next);
  const kept = Object.keys(old).filter((key) => Object.hasOwn(next, key));
  // The server puts new fields last, so it could not restore another order.
  const isOrdered = kept.every((key, index) => key === keys[index]);
  const same: [string, unknown][] = [];
  const changed: [string, unknown][] = [];
  for (const [key, field] of Object.entries(next)) {
    if (!Object.hasOwn(old, key)) changed.push([key, field]);
    else if (isOrdered && isSame(old[key], field)) same.push([key, field]);
    else changed.push([key, omit(old[key], field, pointerTo(to, key), copies)]);
  }
  const sent = Object.fromEntries(changed);
  if (!isWorthCopying(Object.fromEntries(same), copies)) return { ...next, ...sent };
  copies.push({ to, without: Object.keys(old).filter((key) => !Object.hasOwn(next, key)) });
  return sent;
}

function commonPrefix(old: string, value: string): string {
  if (value.startsWith(old)) return old;
  let length = 0;
  while (length < value.length && old[length] === value[length]) length++;
  const splitsPair = (value.codePointAt(length - 1) ?? 0) > 0xffff;
  return value.slice(0, splitsPair ? length - 1 : length);
}

function isWorthCopying(part: unknown, copies: Copy[]): boolean {
  return copies.length < COPIES_MAX && sizeOf(part) >= SHARED_BYTES_MIN;
}

/** Also compares the order of fields. */
function isSame(one: unknown, other: unknown): boolean {
  if (one === other) return true;
  return isDeepStrictEqual(one, other) && encode(one, "state") === encode(other, "state");
}
