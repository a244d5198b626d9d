// Finds the server, and validates its URL and token.

import { readFile } from "node:fs/promises";
import { join, resolve } from "node:path";
import { ConfigurationError, Unreachable } from "../errors.js";
import { PROTOCOL_HEADER, PROTOCOL_VERSION } from "./protocol.js";
import { exchange } from "./request.js";

const DEFAULT_URL = "http://127.0.0.1:8080";
const LOOPBACK = /^(localhost|127(\.\d+){3}|\[::1\])(:\d+)?(\/|$)/i;
/** How long a local server may take to respond to a health check. */
const HEALTH_MS = 2000;

/**
 * The server's address and credentials.
 *
 * The local server is that of `STANDFAST_DATA` or `./.standfast`, and is followed across restarts.
 * Connections ignore `HTTP_PROXY`. To trust a private CA, set `NODE_EXTRA_CA_CERTS`.
 */
export interface Address {
  /** Defaults to `STANDFAST_URL`, then a local `standfast dev`, then `http://127.0.0.1:8080`. */
  url?: string | undefined;
  /** Defaults to `STANDFAST_TOKEN`, then the token of the local `standfast dev`. */
  token?: string | undefined;
}

/** A validated address. */
export interface Endpoint {
  origin: URL;
  /** The path under which a proxy serves the API, without a trailing slash. */
  prefix: string;
  headers: Record<string, string>;
}

/** Resolves an address on first use, and follows a local server across restarts. */
export class Locator {
  private url: string | undefined;
  // Truly private, so that logging a client or worker does not reveal the token.
  #token: string | undefined;
  /** Set once a local server was found. No other server is used after that. */
  private folder: string | undefined;
  #found: Promise<Endpoint> | undefined;

  constructor(address: Address) {
    if (typeof address === "string") throw new TypeError("options: expected { url, token }");
    const { url, token } = address;
    this.url = url || process.env.STANDFAST_URL;
    this.#token = token ?? process.env.STANDFAST_TOKEN;
  }

  /** Uses only the server of a data folder, and throws if it is not running. */
  async useLocal(folder = defaultFolder()): Promise<void> {
    this.folder = resolve(folder);
    this.url = this.#token = undefined;
    await this.endpoint();
  }

  endpoint(): Promise<Endpoint> {
    this.#found ??= this.find().catch((error) => {
      this.#found = undefined;
      throw error;
    });
    return this.#found;
  }

  /** Forgets a discovered server, which has a new token and perhaps a new port after a restart. */
  invalidate(): void {
    if (!this.url) this.#found = undefined;
  }

  private async find(): Promise<Endpoint> {
    // `standfast check` must reach a worker that has the production URL in its code.
    const { STANDFAST_CHECK_URL: checkUrl, STANDFAST_CHECK_TOKEN: checkToken } = process.env;
    if (checkUrl) return endpointOf(checkUrl, checkToken);
    if (!this.folder) {
      // A program may load its environment after it has created a client.
      this.url ||= process.env.STANDFAST_URL;
      this.#token ??= process.env.STANDFAST_TOKEN;
    }
    if (this.url) return endpointOf(this.url, this.#token);
    const folder = this.folder ?? resolve(defaultFolder());
    let local: { url: string; token: string };
    try {
      local = await localServer(folder);
    } catch (cause) {
      if (!this.folder) return endpointOf(DEFAULT_URL, this.#token);
      throw new Unreachable(`no server is running in ${folder}: start \`standfast dev\``, {
        cause,
      });
    }
    this.folder = folder;
    return endpointOf(local.url, this.#token || local.token);
  }
}

function defaultFolder(): string {
  return process.env.STANDFAST_DATA || ".standfast";
}

async function localServer(folder: string): Promise<{ url: string; token: string }> {
  const { url, token } = JSON.parse(await readFile(join(folder, "endpoint"), "utf8"));
  // The file survives a crash and another program may have the port, so send no token yet.
  const health = { method: "GET", path: "/healthz", timeoutMs: HEALTH_MS };
  const { body } = await exchange(new URL(url), health);
  const { version } = JSON.parse(new TextDecoder().decode(body));
  if (typeof version === "string") return { url, token };
  throw new Error(`${url} is not a Standfast server`);
}

// URLs and tokens may hold secrets, so errors never repeat them.
function endpointOf(address: string, token: string | undefined): Endpoint {
  const trimmed = String(address).trim();
  const url = LOOPBACK.test(trimmed) ? `http://${trimmed}` : trimmed;
  if (!/^https?:\/\//i.test(url) || !URL.canParse(url)) {
    throw new ConfigurationError("url: expected http://HOST[:PORT] or https://HOST[:PORT]");
  }
  const origin = new URL(url);
  if (origin.username || origin.password || origin.search) {
    throw new ConfigurationError("url: expected no credentials or query; use `token` to sign in");
  }
  const secret = cleanToken(token);
  const headers = {
    [PROTOCOL_HEADER]: PROTOCOL_VERSION,
    ...(secret && { Authorization: `Bearer ${secret}` }),
  };
  return { origin, prefix: origin.pathname.replace(/\/+$/, ""), headers };
}

/** Removes the whitespace that surrounds a token read from a file, and validates the rest. */
export function cleanToken(token: string | undefined): string {
  const secret = String(token ?? "").trim();
  if (/^[!-~]*$/.test(secret)) return secret;
  throw new ConfigurationError("token: expected printable ASCII characters without spaces");
}
