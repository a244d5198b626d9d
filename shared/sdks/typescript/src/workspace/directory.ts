// One local copy of a task's workspace.

import { mkdtemp, open } from "node:fs/promises";
import { remove } from "./folder.js";
import { restore } from "./restore.js";
import { type Index, isSameIndex, scan, waitForTick } from "./scan.js";
import { writeChanges } from "./upload.js";

export class Directory {
  /** Holds a change stream on its way to or from the server. */
  readonly spool: string;
  /** The snapshot that the index describes. */
  snapshot: string | undefined;

  private index: Index = new Map();

  private constructor(readonly path: string) {
    this.spool = `${path}.changes`;
  }

  static async create(folder: string): Promise<Directory> {
    return new Directory(await mkdtemp(`${folder}/`));
  }

  async isUnchanged(signal: AbortSignal): Promise<boolean> {
    return isSameIndex(this.index, await scan(this.path, signal));
  }

  /** Applies the downloaded changes, which lead to `snapshot`. */
  async applySpool(snapshot: string, signal: AbortSignal): Promise<void> {
    await using spool = await open(this.spool);
    await restore(this.path, spool, signal);
    this.index = await scan(this.path, signal);
    this.snapshot = snapshot;
    await waitForTick(spool);
    await remove(this.spool);
  }

  /** Writes the changes since the last scan to the spool. Returns its size, or 0 for none. */
  async spoolChanges(signal: AbortSignal): Promise<number> {
    const current = await scan(this.path, signal);
    if (isSameIndex(this.index, current)) return 0;
    await using spool = await open(this.spool, "w");
    await waitForTick(spool);
    await writeChanges(this.path, { old: this.index, current }, spool, signal);
    this.index = current;
    return (await spool.stat()).size;
  }

  async delete(): Promise<void> {
    await remove(this.path);
    await remove(this.spool);
  }
}
