// Restores a step's workspace before its handler, and saves it afterwards.

import { AttemptEnded } from "../errors.js";
import type { Workspace, Workspaces } from "../workspace/workspaces.js";
import { type Failure, thrown } from "./outcome.js";

export class AttemptWorkspace {
  private files: Workspace | undefined;
  private isSaving = false;
  private readonly transfers = new AbortController();

  get path(): string | undefined {
    return this.files?.path;
  }

  /** Returns the failure to report, if any. */
  async restore(
    workspaces: Workspaces,
    source: Parameters<Workspaces["open"]>[0],
  ): Promise<Failure | undefined> {
    const { signal } = this.transfers;
    try {
      this.files = await workspaces.open(source, signal);
      if (signal.aborted) this.discard();
      return undefined;
    } catch (error) {
      return thrown(error);
    }
  }

  /** Returns the failure to report, if any. */
  async save(): Promise<Failure | undefined> {
    const { signal } = this.transfers;
    this.isSaving = true;
    try {
      signal.throwIfAborted();
      await this.files?.save(signal);
      return undefined;
    } catch (error) {
      return thrown(error);
    } finally {
      this.isSaving = false;
      this.discard();
    }
  }

  /** Ends the current transfer, and prevents later ones. */
  abort(): void {
    this.transfers.abort(
      new AttemptEnded("the attempt ended before its workspace was transferred"),
    );
  }

  /** Deletes unsaved changes. The handler must have stopped. */
  discard(): void {
    if (!this.isSaving) this.files?.discard();
  }
}
