// A task's workspace in a test run.

import { cpSync, mkdirSync, mkdtempSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

/** A temporary directory that loses the changes of failed attempts. It is created on first use. */
export class LocalWorkspace {
  private root: string | undefined;

  get path(): string {
    this.root ??= mkdtempSync(join(tmpdir(), "standfast-"));
    const path = join(this.root, "workspace");
    mkdirSync(path, { recursive: true });
    return path;
  }

  /** Begins an attempt. */
  open(): string {
    const { path } = this;
    const options = { recursive: true, verbatimSymlinks: true, preserveTimestamps: true };
    cpSync(path, `${path}-before`, options);
    return path;
  }

  finish(hasSucceeded: boolean): void {
    const { path } = this;
    remove(hasSucceeded ? `${path}-before` : path);
    if (!hasSucceeded) renameSync(`${path}-before`, path);
  }

  close(): void {
    if (this.root) remove(this.root);
  }
}

function remove(path: string): void {
  rmSync(path, { recursive: true, force: true });
}
