// A throwaway server for tests of clients and workers, in real time.

import { type ChildProcess, spawn } from "node:child_process";
import { mkdtempSync, readFileSync } from "node:fs";
import { rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { performance } from "node:perf_hooks";
import { setTimeout as delay } from "node:timers/promises";
import type { App } from "../app.js";
import { Client } from "../client/client.js";
import { Unreachable } from "../errors.js";
import { checkOptions } from "../options.js";
import type { WorkerOptions } from "../worker/worker.js";
import { findBinary, notFound, serverEnvironment } from "./binary.js";

/** How long the server or a worker may take to start, on a busy CI machine. */
const START_MS = 60_000;
const LOG_CHARACTERS_MAX = 20_000;
/** The public address. That in the endpoint file accepts only the owner's token. */
const ADDRESS = /API at (http:\S+) /;

export interface ServerOptions {
  /** Each app is pointed at the server, and gets a worker. */
  apps?: App[];
  /** Defaults to `STANDFAST_BINARY`, then the installed server package, then the `PATH`. */
  binary?: string;
  /** The server sees no `STANDFAST_` variables other than these. */
  env?: Record<string, string | undefined>;
}

/**
 * Starts `standfast dev` on a free loopback port, with its data in a temporary directory.
 *
 * @example
 * const server = await localServer({ apps: [app] });
 * afterAll(() => server.close());
 */
export async function localServer(options: ServerOptions = {}): Promise<LocalServer> {
  checkOptions(options, ["apps", "binary", "env"]);
  const server = new LocalServer(options);
  try {
    await server.start();
    for (const app of options.apps ?? []) await server.serve(app);
  } catch (error) {
    await server.close();
    throw error;
  }
  return server;
}

export class LocalServer {
  /** The address of its API and web console. */
  url = "";
  /** The admin's token. To sign in to the console, open `URL/#token=TOKEN`. */
  token = "";
  /** A client with the admin's token. It follows the server across restarts. */
  client!: Client;
  /** The server's working directory, in which the `standfast` command finds it. */
  readonly folder = mkdtempSync(join(tmpdir(), "standfast-"));
  readonly data = join(this.folder, ".standfast");

  private running: { child: ChildProcess; ended: Promise<void> } | undefined;
  private readonly workers = new Set<() => Promise<void>>();
  private readonly killAtExit = () => void this.kill();

  constructor(private readonly options: ServerOptions) {}

  /** Starts the server, or restarts it with its data after `kill`. */
  async start(): Promise<void> {
    const binary = findBinary(this.options.binary);
    const child = spawn(binary, ["dev", "--listen", "127.0.0.1:0", "--data", this.data], {
      cwd: this.folder,
      env: { ...serverEnvironment(), ...this.options.env },
      stdio: ["ignore", "pipe", "pipe"],
    });
    let log = "";
    let failure: Error | undefined;
    for (const output of [child.stdout, child.stderr]) {
      output.on("data", (bytes) => {
        log = (log + bytes).slice(-LOG_CHARACTERS_MAX);
      });
    }
    const ended = new Promise<void>((resolve) => {
      child.once("error", (cause) => {
        failure = notFound(binary, cause);
        resolve();
      });
      child.once("exit", () => resolve());
      child.once("close", () => {
        failure ??= new Unreachable(`the server exited:\n${log}`);
      });
    });
    this.running = { child, ended };
    process.once("exit", this.killAtExit);
    await waitFor("the server", () => {
      if (failure) throw failure;
      const endpoint = this.endpoint();
      const url = ADDRESS.exec(log)?.[1];
      if (!url || !endpoint || endpoint.pid !== child.pid) return false;
      [this.url, this.token] = [url, endpoint.token];
      return true;
    });
    this.client ??= await Client.local(this.data);
  }

  /** Points an app at this server and runs a worker for it. Returns a function that undoes both. */
  async serve(app: App, options: WorkerOptions = {}): Promise<() => Promise<void>> {
    const worker = app.worker({ url: this.url, token: this.token, graceMs: 0, ...options });
    const known = await this.workerIds();
    const { client } = app;
    Object.assign(app, { client: this.client });
    const running = worker.serve();
    const stop = async () => {
      if (!this.workers.delete(stop)) return;
      Object.assign(app, { client });
      worker.stop();
      await running;
    };
    this.workers.add(stop);
    const isOnline = async () => (await this.workerIds()).some((id) => !known.includes(id));
    await Promise.race([
      running,
      waitFor("the worker", () => !this.workers.has(stop) || isOnline()),
    ]);
    return stop;
  }

  async kill(): Promise<void> {
    process.off("exit", this.killAtExit);
    this.running?.child.kill("SIGKILL");
    await this.running?.ended;
  }

  /** Stops the workers and the server, and deletes its data. */
  async close(): Promise<void> {
    await Promise.allSettled([...this.workers].reverse().map((stop) => stop()));
    await this.kill();
    await rm(this.folder, { recursive: true, force: true });
  }

  private endpoint(): { token: string; pid: number } | undefined {
    try {
      return JSON.parse(readFileSync(join(this.data, "endpoint"), "utf8"));
    } catch {
      return undefined;
    }
  }

  private async workerIds(): Promise<string[]> {
    const ids = (await this.client.workers()).map(({ worker }) => worker);
    return ids.filter((id) => id.startsWith("ts-"));
  }
}

async function waitFor(what: string, isReady: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = performance.now() + START_MS;
  while (!(await isReady())) {
    if (performance.now() > deadline) throw new Unreachable(`${what} did not start in time`);
    await delay(10);
  }
}
