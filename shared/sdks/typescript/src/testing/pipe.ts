// The `standfast test-server` of this process or thread. See `docs/reference/test-server.md`.

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import type { Socket } from "node:net";
import { shared } from "../copies.js";
import { ConfigurationError } from "../errors.js";
import { PROTOCOL_HEADER, PROTOCOL_VERSION, ProtocolMismatch } from "../transport/protocol.js";
import type { Request } from "../transport/request.js";
import { findBinary, notFound, SERVER_PACKAGE, serverEnvironment } from "./binary.js";

const LOG_CHARACTERS_MAX = 20_000;
/** The exit code for an unknown command. */
const USAGE_ERROR = 64;
const UPGRADE =
  `install the same release of standfast and ${SERVER_PACKAGE}, ` +
  "or set STANDFAST_BINARY to that release's `standfast` command";

interface Head {
  status: number;
  headers: Record<string, string>;
  length: number;
}

export type Reply = Head & { body: Buffer };

/** By binary. */
const running = shared("testServers", () => new Map<string, Pipe>());

/** The server exits when its input closes, so it cannot outlive this process. */
export class Pipe {
  private readonly child: ChildProcessWithoutNullStreams;
  /** The server responds in the order of the requests. */
  private readonly pending: PromiseWithResolvers<Reply>[] = [];
  private chunks: Buffer[] = [];
  private bytes = 0;
  private head: Head | undefined;
  private log = "";
  private failure: Error | undefined;

  /** Returns the running server, or starts one. */
  static open(): Pipe {
    const binary = findBinary();
    return running.getOrInsertComputed(binary, () => new Pipe(binary));
  }

  private constructor(private readonly binary: string) {
    this.child = spawn(binary, ["test-server"], { env: serverEnvironment() });
    // Only an open request keeps this process alive, or the output that explains an exit.
    this.setPipes("unref");
    this.child.on("exit", () => this.setPipes("ref"));
    this.child.on("error", (cause) => this.fail(notFound(binary, cause)));
    this.child.on("close", (code, signal) => this.fail(this.exitError(code ?? signal)));
    this.child.stdin.on("error", () => {}); // `close` follows, and knows why.
    this.child.stdout.on("data", (chunk) => this.receive(chunk));
    this.child.stderr.on("data", (chunk) => {
      this.log = (this.log + chunk).slice(-LOG_CHARACTERS_MAX);
    });
  }

  send(namespace: string, { method, path, headers, body }: Request): Promise<Reply> {
    if (this.failure) return Promise.reject(this.failure);
    const reply = Promise.withResolvers<Reply>();
    if (this.pending.push(reply) === 1) this.child.ref();
    const head = JSON.stringify({ namespace, method, path, headers, length: body?.length ?? 0 });
    this.child.stdin.write(Buffer.concat([Buffer.from(`${head}\n`), ...(body ? [body] : [])]));
    return reply.promise;
  }

  /** Bun's stdin lacks these methods, and its other pipes cannot be released a second time. */
  private setPipes(mode: "ref" | "unref"): void {
    for (const pipe of this.child.stdio) (pipe as Partial<Socket>)[mode]?.();
  }

  private receive(chunk: Buffer): void {
    this.chunks.push(chunk);
    this.bytes += chunk.length;
    if (this.head && this.bytes < this.head.length) return;
    try {
      const rest = this.parse(Buffer.concat(this.chunks));
      [this.chunks, this.bytes] = [[rest], rest.length];
    } catch (error) {
      this.fail(error as Error);
    }
  }

  /** Delivers the complete responses, and returns the remaining bytes. */
  private parse(received: Buffer): Buffer {
    for (let data = received; ;) {
      if (!this.head) {
        const end = data.indexOf("\n");
        if (end < 0) return data;
        this.head = this.headOf(data.toString("utf8", 0, end));
        data = data.subarray(end + 1);
      }
      const { length } = this.head;
      if (data.length < length) return data;
      this.pending.shift()?.resolve({ ...this.head, body: data.subarray(0, length) });
      if (this.pending.length === 0) this.child.unref();
      this.head = undefined;
      data = data.subarray(length);
    }
  }

  private headOf(line: string): Head {
    const head: Head | undefined = line.startsWith("{") ? JSON.parse(line) : undefined;
    const version = head?.headers?.[PROTOCOL_HEADER];
    if (head && version === PROTOCOL_VERSION) return head;
    throw new ProtocolMismatch(
      `this SDK speaks protocol ${PROTOCOL_VERSION}, but \`${this.binary}\` speaks ` +
        `${version ?? "another"}; ${UPGRADE}`,
    );
  }

  private exitError(status: number | string | null): Error {
    if (status !== USAGE_ERROR) {
      return new Error(`\`${this.binary} test-server\` exited with ${status}:\n${this.log}`);
    }
    return new ConfigurationError(`\`${this.binary}\` is too old to run tests; ${UPGRADE}`);
  }

  /** Fails the runs that use this server. The next run starts another. */
  private fail(error: Error): void {
    if (this.failure) return;
    this.failure = error;
    running.delete(this.binary);
    for (const { reject } of this.pending.splice(0)) reject(error);
    this.child.kill();
  }
}
