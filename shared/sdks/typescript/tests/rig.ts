// A real server for a test file, with workers and proxies that last for one test.

import { once } from "node:events";
import { createServer, request } from "node:http";
import { type AddressInfo, connect, type Server as Listener, type Socket } from "node:net";
import { afterAll, beforeAll, onTestFinished, vi } from "vitest";
import { type Client, type Handler, Worker, type WorkerOptions } from "../src/index.js";
import { type LocalServer, localServer } from "../src/testing.js";

/** Set in `vitest.config.ts`. */
export const BINARY = process.env.STANDFAST_BINARY as string;

export const ONCE = { retry: { max_attempts: 1 } };

export class Rig {
  server!: LocalServer;
  client!: Client;

  constructor() {
    beforeAll(async () => {
      this.server = await localServer({ env: { ...process.env } });
      this.client = this.server.client;
      process.env.STANDFAST_TOKEN = this.server.token; // For the clients that get only a URL.
    });
    afterAll(() => this.server?.close());
  }

  get data(): string {
    return this.server.data;
  }

  /** Starts a worker and waits until it is online. */
  async work(handlers: Record<string, Handler>, options: WorkerOptions = {}): Promise<Worker> {
    const all = { graceMs: 0, ...options };
    const worker = options.url ? new Worker(all) : await Worker.local(this.data, all);
    for (const [name, handler] of Object.entries(handlers)) worker.handler(name, handler);
    const running = worker.run();
    onTestFinished(() => {
      worker.stop();
      return running;
    });
    await this.online(Object.keys(handlers)[0] ?? "");
    return worker;
  }

  online(handler: string) {
    return until(async () =>
      (await this.client.workers()).find(({ handlers }) => handlers.includes(handler)),
    );
  }
}

/** Polls until a condition holds. */
export function until<T>(condition: () => T | Promise<T>) {
  return vi.waitUntil(condition, { timeout: 40_000, interval: 20 });
}

/** Collects the items of a list or stream, up to the first for which `isLast` holds. */
export async function collect<T>(items: AsyncIterable<T>, isLast = (_: T) => false): Promise<T[]> {
  const all: T[] = [];
  for await (const item of items) {
    all.push(item);
    if (isLast(item)) break;
  }
  return all;
}

/** Returns a promise and the function that resolves it. */
export function gate(): { opened: Promise<void>; open: () => void } {
  let open = () => {};
  const opened = new Promise<void>((resolve) => {
    open = resolve;
  });
  return { opened, open };
}

/** Listens until the test ends. Returns `HOST:PORT`. */
export async function listen(server: Listener): Promise<string> {
  await once(server.listen(0, "127.0.0.1"), "listening");
  onTestFinished(() => void server.close());
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** A reverse proxy that can misbehave. */
export class ReverseProxy {
  url = "";
  allowsUpgrades = true;
  /** Responds to everything with an HTML page of this status. */
  outage: number | undefined;
  bodyBytesMax = Infinity;
  /** Forwards the next request for this path and drops its response. */
  loseResponse: string | undefined;
  /** Replaces the protocol version of requests. */
  protocol: string | undefined;
  readonly paths: string[] = [];
  upgrades = 0;
  refusedUpgrades = 0;
  openUpgrades = 0;
  openRequests = 0;
  private readonly sockets = new Set<Socket>();

  async start(upstream: string): Promise<this> {
    const server = createServer((incoming, outgoing) => {
      const { method, headers, url = "" } = incoming;
      this.paths.push(url);
      if (this.protocol) headers["standfast-protocol"] = this.protocol;
      const status = Number(headers["content-length"]) > this.bodyBytesMax ? 413 : this.outage;
      if (status) return void outgoing.writeHead(status).end("<html></html>");
      const forwarded = request(upstream + url, { method, headers }, (response) => {
        if (url === this.loseResponse) {
          this.loseResponse = undefined;
          outgoing.destroy();
        } else response.pipe(outgoing.writeHead(response.statusCode ?? 0, response.headers));
      });
      incoming.pipe(forwarded).on("error", () => outgoing.destroy());
      this.openRequests++;
      outgoing.on("close", () => {
        this.openRequests--;
        forwarded.destroy();
      });
    });
    server.on("upgrade", ({ url, headers }, near) => {
      near.on("error", () => {});
      if (this.outage || !this.allowsUpgrades) {
        this.refusedUpgrades++;
        return void near.end("HTTP/1.1 404 Not Found\r\n\r\n");
      }
      this.upgrades++;
      this.openUpgrades++;
      near.on("close", () => this.openUpgrades--);
      const far = connect(Number(new URL(upstream).port), "127.0.0.1");
      const lines = Object.entries(headers).map(([name, value]) => `${name}: ${value}\r\n`);
      far.on("error", () => near.destroy()).write(`GET ${url} HTTP/1.1\r\n${lines.join("")}\r\n`);
      near
        .on("close", () => far.destroy())
        .pipe(far)
        .pipe(near);
    });
    server.on("connection", (socket) => this.sockets.add(socket));
    this.url = `http://${await listen(server)}`;
    return this;
  }

  count(suffix: string): number {
    return this.paths.filter((path) => path.endsWith(suffix)).length;
  }

  /** Drops all connections. */
  cut(): void {
    for (const socket of this.sockets) socket.destroy();
    this.sockets.clear();
  }
}
