// Provides each attempt with its task's directory.
//
// A directory belongs to one attempt at a time, and is reused only after a successful one. A failed
// attempt may have left callbacks or processes behind, so its directory's path is never used again.

import { ApiError, AttemptEnded, Permanent } from "../errors.js";
import type { Call, Http } from "../transport/http.js";
import { backoffMs, isTransient, pause } from "../transport/retry.js";
import { Directory } from "./directory.js";
import { Folder, remove } from "./folder.js";
import { isDirectory } from "./scan.js";

/** How many directories are kept between steps. Each can hold a whole workspace. */
const IDLE_DIRECTORIES_MAX = 8;
/** How long the server may be silent while it stores or loads the largest workspace. */
const TRANSFER_MS = 300_000;
/** How often a transfer may return status 500. Unlike an outage, a damaged snapshot stays. */
const SERVER_ERRORS_MAX = 3;

export interface WorkspaceClaim {
  task: string;
  step: string;
  snapshot: string | null | undefined;
  holder: { worker: string; attempt: number; epoch: number };
}

/** A task's directory, reserved for one attempt. */
export interface Workspace {
  readonly path: string;
  /** Uploads a successful handler's changes, and returns the directory to the cache. */
  save(signal: AbortSignal): Promise<void>;
  /** Deletes the directory in the background, unless `save` was called. */
  discard(): void;
}

/** The directories of the tasks that a worker ran last. */
export class Workspaces {
  /** By task. The least recently used directory comes first. */
  private readonly idle = new Map<string, Directory>();
  private readonly deletions = new Set<Promise<void>>();
  private folder: Promise<Folder | undefined> = Promise.resolve(undefined);

  constructor(private readonly http: Http) {}

  /** Returns a directory with exactly the files of the claim's snapshot. */
  async open(claim: WorkspaceClaim, signal: AbortSignal): Promise<Workspace> {
    const directory = (await this.reuse(claim, signal)) ?? (await this.create(claim, signal));
    let isReleased = false;
    return {
      path: directory.path,
      save: async (signal) => {
        if (isReleased) throw new AttemptEnded("the workspace was already saved or discarded");
        isReleased = true;
        await this.deleteOnError(directory, this.upload(directory, claim, signal));
        this.keep(claim.task, directory);
      },
      discard: () => {
        if (!isReleased) this.inBackground(directory.delete());
        isReleased = true;
      },
    };
  }

  /** Deletes all directories. */
  async close(): Promise<void> {
    this.idle.clear();
    const folder = await this.folder;
    await Promise.all(this.deletions);
    await folder?.close();
  }

  private async reuse(claim: WorkspaceClaim, signal: AbortSignal): Promise<Directory | undefined> {
    const directory = this.idle.get(claim.task);
    if (!directory) return undefined;
    this.idle.delete(claim.task);
    try {
      if ((claim.snapshot || !directory.snapshot) && (await directory.isUnchanged(signal))) {
        await this.download(directory, claim, signal);
        return directory;
      }
    } catch {
      // Whatever prevents an update, such as a read-only directory, a new directory avoids.
    }
    this.inBackground(directory.delete());
    return undefined;
  }

  private async create(claim: WorkspaceClaim, signal: AbortSignal): Promise<Directory> {
    signal.throwIfAborted();
    const folder = this.folder.then(async (current) => {
      if (current && (await isDirectory(current.path))) return current;
      await current?.close(); // Removed by a system cleaner.
      const created = await Folder.create();
      this.inBackground(created.removeAbandoned());
      return created;
    });
    this.folder = folder.catch(() => undefined);
    const directory = await Directory.create((await folder).path);
    await this.deleteOnError(directory, this.download(directory, claim, signal));
    return directory;
  }

  private async download(directory: Directory, claim: WorkspaceClaim, signal: AbortSignal) {
    const { snapshot, holder } = claim;
    if (!snapshot || snapshot === directory.snapshot) return;
    const query = { ...holder, snapshot, from: directory.snapshot };
    await this.send({ ...route(claim), method: "GET", query, saveTo: directory.spool }, signal);
    await directory.applySpool(snapshot, signal);
  }

  private async upload(directory: Directory, claim: WorkspaceClaim, signal: AbortSignal) {
    const upload = { path: directory.spool, size: await directory.spoolChanges(signal) };
    if (upload.size === 0) return;
    const query = { ...claim.holder, base: directory.snapshot };
    const call = { ...route(claim), method: "PUT" as const, query, upload };
    directory.snapshot = (await this.send<{ snapshot: string }>(call, signal)).snapshot;
    await remove(directory.spool);
  }

  /** Retries through any outage. The end of the attempt aborts the signal. */
  private async send<T>(call: Call, signal: AbortSignal): Promise<T> {
    for (let retries = 0, serverErrors = 0; ; retries++) {
      try {
        return await this.http.once<T>(call, signal);
      } catch (error) {
        signal.throwIfAborted();
        if (error instanceof ApiError) {
          if (error.type === "fenced") throw new AttemptEnded(error.message);
          if (call.upload && [413, 422].includes(error.status)) throw new Permanent(error.message);
          if (error.status === 500 && ++serverErrors === SERVER_ERRORS_MAX) throw error;
        }
        if (!isTransient(error)) throw error;
        this.http.warn(error);
        await pause(backoffMs(retries, error), signal);
      }
    }
  }

  private keep(task: string, directory: Directory): void {
    this.evict(task);
    this.idle.set(task, directory);
    const [oldest] = this.idle.keys();
    if (oldest && this.idle.size > IDLE_DIRECTORIES_MAX) this.evict(oldest);
  }

  private evict(task: string): void {
    const directory = this.idle.get(task);
    this.idle.delete(task);
    if (directory) this.inBackground(directory.delete());
  }

  private async deleteOnError(directory: Directory, work: Promise<void>): Promise<void> {
    await work.catch((error) => {
      this.inBackground(directory.delete());
      throw error;
    });
  }

  private inBackground(work: Promise<void>): void {
    const deletion = work.catch(() => {}).finally(() => this.deletions.delete(deletion));
    this.deletions.add(deletion);
  }
}

function route({ task, step }: WorkspaceClaim) {
  return { path: ["claims", task, step, "workspace"], waitMs: TRANSFER_MS };
}
