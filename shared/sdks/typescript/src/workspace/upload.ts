// Writes a change stream: one JSON record per line, and after a `file` record the file's bytes.

import { type FileHandle, open, writeFile } from "node:fs/promises";
import { posix } from "node:path";
import { changedPaths, type Entry, type FileEntry, type Index } from "./scan.js";

export const VERSION = 1;
/** How much of a stream is in memory at a time. */
export const COPY_BYTES = 1 << 20;
/** Small files are transferred in parallel, since each call waits for the thread pool. */
export const SMALL_FILE_BYTES = 128 << 10;
export const BATCH_FILES = 64;

export type Part = Buffer[] | AsyncIterable<Buffer>;

/** Writes the changes between two scans of `root`. */
export async function writeChanges(
  root: string,
  scans: { old: Index; current: Index },
  out: FileHandle,
  signal: AbortSignal,
): Promise<void> {
  await writeFile(out, batched(changes(root, scans.old, scans.current)), { signal });
}

async function* changes(root: string, old: Index, current: Index): AsyncGenerator<Buffer> {
  yield line({ type: "start", version: VERSION, root });
  for (const path of [...old.keys()].filter((path) => !current.has(path)).sort()) {
    const parent = posix.dirname(path);
    const isTopmost = parent === "." || current.get(parent)?.type === "directory";
    if (isTopmost) yield line({ type: "remove", path });
  }
  const changed = changedPaths(old, current);
  for (let start = 0; start < changed.length; start += BATCH_FILES) {
    const batch = changed.slice(start, start + BATCH_FILES);
    const entries = await Promise.all(batch.map((path) => parts(root, path, current.get(path))));
    for (const entry of entries) for (const part of entry) yield* part;
  }
  yield line({ type: "end" });
}

/** Returns an entry's record and content. A large file is read later, piece by piece. */
async function parts(root: string, path: string, entry: Entry | undefined): Promise<Part[]> {
  if (entry?.type !== "file") return [[line({ ...entry, path })]];
  const { type, size, executable, mtimeMs } = entry;
  const head = [line({ type, path, size, executable, mtime_ms: mtimeMs })];
  if (size > SMALL_FILE_BYTES) return [head, content(root, path, entry)];
  for await (const piece of content(root, path, entry)) head.push(piece);
  return [head];
}

async function* content(root: string, path: string, entry: FileEntry): AsyncGenerator<Buffer> {
  const changed = () =>
    new Error(
      `workspace file ${JSON.stringify(path)} changed while it was saved; ` +
        "stop background processes before the step returns",
    );
  await using file = await open(`${root}/${path}`);
  // With another inode, the path may have become a link since the scan.
  if ((await file.stat({ bigint: true })).ino !== entry.inode) throw changed();
  for (let remaining = entry.size; remaining > 0;) {
    const buffer = Buffer.allocUnsafe(Math.min(remaining, COPY_BYTES));
    const { bytesRead } = await file.read(buffer, 0, buffer.length);
    if (bytesRead === 0) throw changed();
    remaining -= bytesRead;
    yield buffer.subarray(0, bytesRead);
  }
}

/** Joins small parts, since each write is a round trip to the thread pool. */
async function* batched(stream: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
  const batch: Buffer[] = [];
  let bytes = 0;
  for await (const part of stream) {
    batch.push(part);
    bytes += part.length;
    if (bytes < COPY_BYTES) continue;
    yield Buffer.concat(batch.splice(0));
    bytes = 0;
  }
  yield Buffer.concat(batch);
}

function line(record: object): Buffer {
  return Buffer.from(`${JSON.stringify(record)}\n`);
}
