// One run's installation on the test server, as an `Http` that the SDK's own code can use.

import { randomUUID } from "node:crypto";
import { readFile, writeFile } from "node:fs/promises";
import { Client } from "../client/client.js";
import { Connection } from "../client/connection.js";
import { ApiError } from "../errors.js";
import type { Endpoint } from "../transport/address.js";
import { type Call, Http } from "../transport/http.js";
import type { Request, Response } from "../transport/request.js";
import type { Schemas } from "../types.js";
import { Pipe } from "./pipe.js";

/** Long, so that skipping days of a delayed fake takes few heartbeats. */
const CLAIM_MS = 30 * 24 * 3_600_000;

export interface Hold {
  task: string;
  step: string | null;
  class: Schemas["HoldClass"];
  reason: string;
  message: string;
  signal?: string;
}

export interface State {
  next_ms: number | null;
  ready: (Schemas["StepMessage"] & { queue: string })[];
  holds: Hold[];
}

export class Namespace extends Http {
  readonly client = new Connection(new Client(), this, 0, {}).client;
  private readonly name = randomUUID();
  /** Set while the namespace is open. */
  private pipe: Pipe | undefined;

  constructor() {
    super({ url: "http://standfast.test", token: "" });
  }

  async open(now_ms: number): Promise<void> {
    this.pipe = Pipe.open();
    await this.once({ method: "PUT", path: "/test", body: { now_ms, claim_ms: CLAIM_MS } });
  }

  /** Frees it. To the attempts that are left, it looks as if they had lost their claims. */
  close(): void {
    const request = { method: "DELETE", path: "/test", timeoutMs: 0 };
    // If this fails, there is nothing left to free.
    this.pipe?.send(this.name, request).catch(() => {});
    this.pipe = undefined;
  }

  get<T>(path: Call["path"], query: Call["query"] = undefined): Promise<T> {
    return this.once({ method: "GET", path, ...(query && { query }) });
  }

  post<T>(path: Call["path"], body: unknown): Promise<T> {
    return this.once({ method: "POST", path, body });
  }

  /** Returns a view that passes each of its requests through a function. */
  watchedBy(watch: <T>(request: Promise<T>) => Promise<T>): Http {
    const exchange = (endpoint: Endpoint, request: Request) =>
      watch(this.exchange(endpoint, request));
    return Object.create(this, { exchange: { value: exchange } });
  }

  /** The run itself fails with the reason for an outage. */
  override warn(): void {}

  protected override async exchange(_: Endpoint, request: Request): Promise<Response> {
    const { upload, saveTo, signal } = request;
    const body = upload ? await readFile(upload.path) : request.body;
    signal?.throwIfAborted();
    if (!this.pipe) throw new ApiError(409, { type: "/fenced", detail: "the run is over" });
    const reply = await this.pipe.send(this.name, { ...request, body });
    if (saveTo && reply.status === 200) await writeFile(saveTo, reply.body);
    return { ...reply, location: undefined };
  }
}
