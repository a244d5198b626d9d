// A task's workspace in a test run.

import { cpSync, mkdirSync, mkdtempSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Outcome } from "../worker/outcome.js";

/** A temporary directory that loses the changes of failed attempts. It is created on first use. */
export class LocalWorkspace {
  private root: string | undefined;
  private last: Promise<unknown> = Promise.resolve();

  get path(): string {
    this.root ??= mkdtempSync(join(tmpdir(), "standfast-"));
    const path = join(this.root, "workspace");
    mkdirSync(path, { recursive: true });
    return path;
  }

  /** Runs an attempt once the earlier ones have ended. */
  run(attempt: () => Promise<Outcome>): Promise<Outcome> {
    const result = this.last.then(async () => {
      const { path } = this;
      const backup = `${path}-before`;
      cpSync(path, backup, { recursive: true, verbatimSymlinks: true, preserveTimestamps: true });
      const outcome = await attempt();
      const hasSucceeded = outcome.status === "succeeded";
      remove(hasSucceeded ? backup : path);
      if (!hasSucceeded) renameSync(backup, path);
      return outcome;
    });
    this.last = result.catch(() => {});
    return result;
  }

  close(): void {
    if (this.root) remove(this.root);
  }
}

function remove(path: string): void {
  rmSync(path, { recursive: true, force: true });
}
