// Writes a change stream: one JSON record per line, and after a `file` record the file's bytes.

import { type FileHandle, open, writeFile } from "node:fs/promises";
import { posix } from "node:path";
import { changedPaths, type FileEntry, type Index } from "./scan.js";

export const VERSION = 1;
/** How much of a stream is in memory at a time. */
export const COPY_BYTES = 1 << 20;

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
  for (const path of changedPaths(old, current)) {
    const entry = current.get(path);
    if (entry?.type === "file") {
      const { type, size, executable, mtimeMs } = entry;
      yield line({ type, path, size, executable, mtime_ms: mtimeMs });
      yield* content(root, path, entry);
    } else yield line({ ...entry, path });
  }
  yield line({ type: "end" });
}

async function* content(root: string, path: string, entry: FileEntry): AsyncGenerator<Buffer> {
  const changed = () =>
    new Error(
      `workspace file ${JSON.stringify(path)} changed while it was saved; ` +
        "stop background processes before the step returns",
    );
  const file = await open(`${root}/${path}`);
  try {
    // With another inode, the path may have become a link since the scan.
    if ((await file.stat({ bigint: true })).ino !== entry.inode) throw changed();
    for (let remaining = entry.size; remaining > 0; ) {
      const buffer = Buffer.allocUnsafe(Math.min(remaining, COPY_BYTES));
      const { bytesRead } = await file.read(buffer, 0, buffer.length);
      if (bytesRead === 0) throw changed();
      remaining -= bytesRead;
      yield buffer.subarray(0, bytesRead);
    }
  } finally {
    await file.close();
  }
}

/** Joins small parts, since each write is a round trip to the thread pool. */
async function* batched(parts: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
  const batch: Buffer[] = [];
  let bytes = 0;
  for await (const part of parts) {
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
