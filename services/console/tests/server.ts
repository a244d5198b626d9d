// Runs the real server on an empty data directory for each test file.

import { type ChildProcess, execFile, spawn } from "node:child_process";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import type { BrowserContext } from "playwright-core";
import { preview } from "vite";

const BUILT = fileURLToPath(new URL("../../../target/debug/standfast", import.meta.url));
const BINARY = process.env.STANDFAST_TEST_BINARY ?? BUILT;

/** With STANDFAST_TEST_DIST=1, scripts and styles come from `dist` instead of the binary. */
async function pagesBefore(api: string): Promise<string> {
  if (!process.env.STANDFAST_TEST_DIST) return api;
  // The document comes from the API too, which makes its URLs relative for a path prefix.
  const proxy = { "^/(?!console/)": { target: api, changeOrigin: false, ws: true } };
  const { resolvedUrls } = await preview({ preview: { port: 0, proxy, cors: false } });
  return resolvedUrls?.local[0]?.replace(/\/$/, "") ?? api;
}

const newFolder = () => mkdtemp(join(tmpdir(), "standfast-console-"));

export class Server {
  private constructor(
    readonly url: string,
    readonly folder: string,
    /** The token of `user:local`, an admin. */
    readonly token: string,
    private readonly process: ChildProcess,
  ) {}

  /** The options are those of `standfast dev`. */
  static async start(...options: string[]): Promise<Server> {
    return Server.over(await newFolder(), options);
  }

  /** Starts a server on which each user has an admin token. */
  static async withUsers(...names: string[]): Promise<{ server: Server; tokens: string[] }> {
    const [folder, tokens] = [await newFolder(), [] as string[]];
    for (const name of names) {
      const options = ["token", "create", "--role", "admin", "--principal", `user:${name}`];
      tokens.push((await promisify(execFile)(BINARY, options, { cwd: folder })).stdout.trim());
    }
    return { server: await Server.over(folder), tokens };
  }

  private static async over(folder: string, options: string[] = []): Promise<Server> {
    const child = spawn(BINARY, ["dev", "--listen", "127.0.0.1:0", ...options], { cwd: folder });
    const url = await new Promise<string>((found, failed) => {
      let said = "";
      const read = (bytes: Buffer) => {
        said += bytes;
        const address = /(http:\/\/127\.0\.0\.1:\d+)\D/.exec(said)?.[1];
        if (address) found(address);
      };
      child.stdout.on("data", read);
      child.stderr.on("data", read);
      child.on("error", failed);
      child.on("exit", () => failed(new Error(`the server has ended: ${said}`)));
    });
    const endpoint = JSON.parse(await readFile(join(folder, ".standfast", "endpoint"), "utf8"));
    return new Server(await pagesBefore(url), folder, endpoint.token, child);
  }

  async stop(): Promise<void> {
    const ended = new Promise((resolve) => this.process.once("exit", resolve));
    this.process.kill("SIGTERM");
    await ended;
    await rm(this.folder, { recursive: true });
  }

  /** Signs a browser context in. */
  async signIn(context: BrowserContext, token = this.token): Promise<void> {
    const headers = { Authorization: `Bearer ${token}` };
    await context.request.post(`${this.url}/v1/session`, { headers, failOnStatusCode: true });
  }

  fetch(path: string, init: RequestInit & { headers?: Record<string, string> } = {}) {
    const headers = {
      Authorization: `Bearer ${this.token}`,
      "Standfast-Protocol": "1",
      ...init.headers,
    };
    return fetch(this.url + path, { ...init, headers });
  }

  /** Submits a plan; gives the task's id. */
  async submit(plan: object): Promise<string> {
    return (await this.post<{ id: string }>("/v1/tasks", plan)).id;
  }

  /** Answers what a step asks. */
  async answer(task: string, step: string, answer: string): Promise<void> {
    const path = `/v1/tasks/${task}/steps/${step}`;
    const asked = await this.fetch(`${path}/question`);
    const { digest } = (await asked.json()) as { digest: string };
    await this.post(`${path}/answers`, { answer, digest });
  }

  async post<T>(path: string, body: object, method: "POST" | "PUT" = "POST"): Promise<T> {
    const headers = { "Content-Type": "application/json" };
    const request = { method, headers, body: JSON.stringify(body) };
    const answer = await this.fetch(path, request);
    const given = (await answer.json()) as T & { detail?: string };
    if (!answer.ok) throw new Error(given.detail);
    return given;
  }
}
