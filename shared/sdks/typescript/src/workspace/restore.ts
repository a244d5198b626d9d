// Applies a change stream to a directory, without ever writing through a link.

import { type FileHandle, lstat, mkdir, open, rm, symlink } from "node:fs/promises";
import { isDirectory } from "./scan.js";
import { BATCH_FILES, COPY_BYTES, type Part, SMALL_FILE_BYTES, VERSION } from "./upload.js";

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
  const target = new Target(root);
  for (let next = await stream.record(); next.type !== "end"; next = await stream.record()) {
    signal.throwIfAborted();
    if (!("path" in next) || !["file", "link", "directory", "remove"].includes(next.type)) {
      throw malformed(`unexpected record type ${JSON.stringify(next.type)}`);
    }
    await target.apply(next, stream);
  }
  await target.flush();
  if (await stream.hasMore()) throw malformed("data follows the `end` record");
}

class Target {
  /** The paths that are known to be real directories. */
  private readonly checked = new Set<string>();
  /** Small files that are not written yet, by absolute path. */
  private readonly batch = new Map<string, { record: FileRecord; content: Buffer[] }>();

  constructor(private readonly root: string) {}

  async apply(record: Extract<StreamRecord, { path: string }>, stream: StreamReader) {
    const isSmall = record.type === "file" && record.size <= SMALL_FILE_BYTES;
    if (!isSmall || this.batch.size >= BATCH_FILES) await this.flush();
    const path = await this.resolve(record.path);
    if (isSmall) {
      const content = [];
      for await (const part of stream.content(record.size)) content.push(part);
      this.batch.set(path, { record, content });
      return;
    }
    if (record.type === "directory" && (await isDirectory(path))) return;
    await this.clear(path);
    if (record.type === "file") await this.write(path, record, stream.content(record.size));
    else if (record.type === "directory") await mkdir(path);
    else if (record.type === "link")
      await symlink(relocate(record.target, record, this.root), path);
  }

  /** Creates new files in parallel, and then replaces existing ones in order. */
  async flush(): Promise<void> {
    const files = [...this.batch];
    this.batch.clear();
    const writes = files.map(([path, { record, content }]) => this.write(path, record, content));
    const results = await Promise.allSettled(writes);
    for (const [index, [path, { record, content }]] of files.entries()) {
      if (results[index]?.status === "fulfilled") continue;
      await this.clear(path);
      await this.write(path, record, content);
    }
  }

  /** Returns the absolute form of a path, if it is inside the directory. */
  private async resolve(path: string): Promise<string> {
    const names = path.split("/");
    if (path.includes("\0") || names.some((name) => ["", ".", ".."].includes(name))) {
      throw malformed(`the path ${JSON.stringify(path)} is not allowed`);
    }
    let ancestor = this.root;
    for (const name of names.slice(0, -1)) {
      ancestor += `/${name}`;
      if (!this.checked.has(ancestor) && !(await isDirectory(ancestor))) {
        throw malformed(`the parent of ${JSON.stringify(path)} is not a directory`);
      }
      this.checked.add(ancestor);
    }
    return `${this.root}/${path}`;
  }

  private async clear(path: string): Promise<void> {
    const old = await lstat(path).catch(() => undefined);
    // Forgets all directories, since the file system may ignore case.
    if (old?.isDirectory()) this.checked.clear();
    if (old) await rm(path, { recursive: true });
  }

  private async write(path: string, record: FileRecord, content: Part): Promise<void> {
    await using file = await open(path, "wx", record.executable ? 0o777 : 0o666);
    const parts: Buffer[] = [];
    for await (const part of content) {
      if (record.root) parts.push(part);
      else await file.appendFile(part);
    }
    if (record.root) {
      // The new modification time invalidates bytecode that contains the old location.
      await file.appendFile(relocate(Buffer.concat(parts).toString(), record, this.root));
    } else {
      // Without the margin, floating-point rounding could result in the previous millisecond.
      const seconds = (record.mtime_ms + 0.01) / 1000;
      await file.utimes(seconds, seconds);
    }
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
    for (let remaining = size; remaining > 0;) {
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
