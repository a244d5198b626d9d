// Detects a directory's changes from metadata alone.
//
// Every write changes a file's `ctime`, which programs cannot set. Only a write in the same clock
// tick as the previous one could go unnoticed, and `waitForTick` rules that out.

import { isUtf8 } from "node:buffer";
import type { BigIntStats } from "node:fs";
import { type FileHandle, lstat, readdir, readlink } from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";
import { Permanent } from "../errors.js";

/** The server's limits. Checking them here avoids an upload that would be rejected. */
export const ENTRIES_MAX = 200_000;
export const TOTAL_BYTES_MAX = 2 * 2 ** 30;
export const FILE_BYTES_MAX = 512 * 2 ** 20;

/** The longest wait for a tick. The coarsest file systems count in steps of two seconds. */
const TICK_MS_MAX = 3000;
/** How many entries are examined at once. More would delay other users of the thread pool. */
const BATCH_ENTRIES = 64;

const REMEDY =
  "delete caches and build output before the step returns, or keep them outside the workspace";

export interface FileEntry {
  type: "file";
  size: number;
  executable: boolean;
  mtimeMs: number;
  ctimeNs: bigint;
  inode: bigint;
}

export type Entry = FileEntry | { type: "link"; target: string } | { type: "directory" };

/** The entries of a directory by relative path. Sockets, pipes and devices are left out. */
export type Index = Map<string, Entry>;

/** Returns whether a path is a directory, and not a link to one. */
export async function isDirectory(path: string): Promise<boolean> {
  return (await lstat(path).catch(() => undefined))?.isDirectory() ?? false;
}

/** Lists a directory without following links, and checks the limits. */
export async function scan(root: string, signal: AbortSignal): Promise<Index> {
  if (!(await isDirectory(root))) {
    throw new Permanent(
      "the workspace directory was removed or replaced; only change its contents",
    );
  }
  const index: Index = new Map();
  const pending = await children(root, "");
  let bytes = 0;
  const visit = async (path: string) => {
    const entry = await examine(root, path);
    if (entry) index.set(path, entry);
    if (entry?.type === "file") bytes += entry.size;
    if (entry?.type !== "directory") return;
    for (const child of await children(root, `${path}/`)) pending.push(child);
  };
  while (pending.length > 0) {
    signal.throwIfAborted();
    await Promise.all(pending.splice(-BATCH_ENTRIES).map(visit));
    checkTotals(index.size, bytes);
  }
  return index;
}

async function children(root: string, prefix: string): Promise<string[]> {
  const names = await readdir(`${root}/${prefix}`, "buffer");
  return names.map((name) => prefix + utf8(name, prefix));
}

async function examine(root: string, path: string): Promise<Entry | undefined> {
  const stats = await lstat(`${root}/${path}`, { bigint: true });
  if (stats.isFile()) return fileEntry(path, stats);
  if (stats.isDirectory()) return { type: "directory" };
  if (!stats.isSymbolicLink()) return undefined;
  return { type: "link", target: utf8(await readlink(`${root}/${path}`, "buffer"), path) };
}

function fileEntry(path: string, { size, mode, mtimeMs, ctimeNs, ino }: BigIntStats): FileEntry {
  if (size > FILE_BYTES_MAX) {
    throw new Permanent(
      `workspace file ${JSON.stringify(path)} has ${size} bytes, and the limit is ` +
        `${FILE_BYTES_MAX / 2 ** 20} MiB; ` +
        "delete it before the step returns, or keep it outside the workspace",
    );
  }
  return {
    type: "file",
    size: Number(size),
    executable: (mode & 0o100n) !== 0n,
    mtimeMs: Math.max(Number(mtimeMs), 0),
    ctimeNs,
    inode: ino,
  };
}

function checkTotals(entries: number, bytes: number): void {
  if (entries > ENTRIES_MAX) {
    throw new Permanent(
      `the workspace has at least ${entries} files and directories, ` +
        `and the limit is ${ENTRIES_MAX}; ${REMEDY}`,
    );
  }
  if (bytes > TOTAL_BYTES_MAX) {
    throw new Permanent(
      `the workspace has at least ${bytes} bytes, ` +
        `and the limit is ${TOTAL_BYTES_MAX / 2 ** 30} GiB; ${REMEDY}`,
    );
  }
}

function utf8(name: Buffer, place: string): string {
  if (isUtf8(name)) return name.toString();
  const [quoted, at] = [name.toString(), place].map((text) => JSON.stringify(text));
  throw new Permanent(`workspace name ${quoted} at ${at} is not UTF-8; rename it`);
}

/** Returns the paths that are new or different, in sorted order: parents first. */
export function changedPaths(old: Index, current: Index): string[] {
  const changed = [];
  for (const [path, entry] of current) if (!isSame(old.get(path), entry)) changed.push(path);
  return changed.sort();
}

export function isSameIndex(old: Index, current: Index): boolean {
  return old.size === current.size && changedPaths(old, current).length === 0;
}

function isSame(a: Entry | undefined, b: Entry): boolean {
  if (a?.type === "link" && b.type === "link") return a.target === b.target;
  if (a?.type !== "file" || b.type !== "file") return a?.type === b.type;
  return (
    a.ctimeNs === b.ctimeNs &&
    a.inode === b.inode &&
    a.size === b.size &&
    a.mtimeMs === b.mtimeMs &&
    a.executable === b.executable
  );
}

/** Waits until the file system's clock advances, so that later writes have a new `ctime`. */
export async function waitForTick(probe: FileHandle): Promise<void> {
  const touch = async () => {
    await probe.utimes(new Date(), new Date());
    return (await probe.stat({ bigint: true })).ctimeNs;
  };
  const first = await touch();
  const deadline = performance.now() + TICK_MS_MAX;
  while ((await touch()) === first && performance.now() < deadline) await sleep(1);
}
