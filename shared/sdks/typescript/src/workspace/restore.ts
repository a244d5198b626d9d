// Applies a change stream to a directory, without ever writing through a link.

import { type FileHandle, lstat, mkdir, open, rm, symlink } from "node:fs/promises";
import { isDirectory } from "./scan.js";
import { COPY_BYTES, VERSION } from "./upload.js";

/** Enough for three paths in which every byte is escaped. */
const RECORD_BYTES_MAX = 32 << 10;

interface FileRecord {
  type: "file";
  path: string;
  size: number;
  executable: boolean;
  mtime_ms: number;
  /** A location in the content that this worker replaces with its own. */
  root?: string;
}

type StreamRecord =
  | FileRecord
  | { type: "link"; path: string; target: string; root?: string }
  | { type: "directory" | "remove"; path: string }
  | { type: "start"; version: number }
  | { type: "end" };

export async function restore(root: string, file: FileHandle, signal: AbortSignal): Promise<void> {
  const stream = new StreamReader(file);
  const start = await stream.record();
  if (start.type !== "start" || start.version !== VERSION) {
    throw malformed(`expected a \`start\` record with version ${VERSION}`);
  }
  /** The paths that are known to be real directories. */
  const checked = new Set<string>();
  for (let record = await stream.record(); record.type !== "end"; record = await stream.record()) {
    signal.throwIfAborted();
    if (!("path" in record) || !["file", "link", "directory", "remove"].includes(record.type)) {
      throw malformed(`unexpected record type ${JSON.stringify(record.type)}`);
    }
    const path = await resolve(root, record.path, checked);
    const old = await lstat(path).catch(() => undefined);
    if (old?.isDirectory()) {
      if (record.type === "directory") continue;
      checked.clear(); // All of them, since the file system may ignore case.
    }
    if (old) await rm(path, { recursive: true });
    if (record.type === "file") await writeFile(root, path, record, stream);
    else if (record.type === "link") await symlink(relocate(record.target, record, root), path);
    else if (record.type === "directory") await mkdir(path);
  }
  if (await stream.hasMore()) throw malformed("data follows the `end` record");
}

/** Returns the absolute form of a path, if it is inside `root`. */
async function resolve(root: string, path: string, checked: Set<string>): Promise<string> {
  const names = path.split("/");
  if (path.includes("\0") || names.some((name) => ["", ".", ".."].includes(name))) {
    throw malformed(`the path ${JSON.stringify(path)} is not allowed`);
  }
  let ancestor = root;
  for (const name of names.slice(0, -1)) {
    ancestor += `/${name}`;
    if (!checked.has(ancestor) && !(await isDirectory(ancestor))) {
      throw malformed(`the parent of ${JSON.stringify(path)} is not a directory`);
    }
    checked.add(ancestor);
  }
  return `${root}/${path}`;
}

async function writeFile(root: string, path: string, record: FileRecord, stream: StreamReader) {
  const file = await open(path, "wx", record.executable ? 0o777 : 0o666);
  try {
    const parts: Buffer[] = [];
    for await (const part of stream.content(record.size)) {
      if (record.root) parts.push(part);
      else await file.appendFile(part);
    }
    // Without the margin, floating-point rounding could result in the previous millisecond.
    const seconds = (record.mtime_ms + 0.01) / 1000;
    // A relocated file's new time invalidates bytecode that contains the old location.
    if (record.root) await file.appendFile(relocate(Buffer.concat(parts).toString(), record, root));
    else await file.utimes(seconds, seconds);
  } finally {
    await file.close();
  }
}

function relocate(text: string, record: { root?: string }, root: string): string {
  return record.root ? text.replaceAll(record.root, () => root) : text;
}

class StreamReader {
  private buffer = Buffer.alloc(0);

  constructor(private readonly file: FileHandle) {}

  async record(): Promise<StreamRecord> {
    while (!this.buffer.includes("\n") && this.buffer.length < RECORD_BYTES_MAX) {
      if (!(await this.fill())) break;
    }
    const line = this.take(this.buffer.indexOf("\n") + 1).toString();
    try {
      return { ...JSON.parse(line) };
    } catch {
      throw malformed("expected a record");
    }
  }

  async *content(size: number): AsyncGenerator<Buffer> {
    for (let remaining = size; remaining > 0; ) {
      if (!(await this.hasMore())) throw malformed("it ends inside a file");
      const part = this.take(remaining);
      remaining -= part.length;
      yield part;
    }
  }

  async hasMore(): Promise<boolean> {
    return this.buffer.length > 0 || (await this.fill());
  }

  private take(bytesMax: number): Buffer {
    const part = this.buffer.subarray(0, bytesMax);
    this.buffer = this.buffer.subarray(part.length);
    return part;
  }

  private async fill(): Promise<boolean> {
    const buffer = Buffer.allocUnsafe(this.buffer.length + COPY_BYTES);
    const kept = this.buffer.copy(buffer);
    const { bytesRead } = await this.file.read(buffer, kept, COPY_BYTES);
    this.buffer = buffer.subarray(0, kept + bytesRead);
    return bytesRead > 0;
  }
}

function malformed(reason: string): Error {
  return new Error(`the workspace change stream is malformed: ${reason}`);
}
