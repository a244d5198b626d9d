// An installation over the RabbitMQ of the tests: a scheduler, and a Redis of its own.

import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { mkdtempSync } from "node:fs";
import { rm } from "node:fs/promises";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { connect } from "amqplib";
import { BINARY } from "./rig.js";

export const AMQP = process.env.STANDFAST_TEST_AMQP ?? "amqp://guest:guest@127.0.0.1:5672/%2f";

export class Installation {
  /** The prefix of its exchanges and queues. */
  readonly prefix = `test-${randomUUID().slice(-12)}`;
  private readonly folder = mkdtempSync(join(tmpdir(), "standfast-amqp-"));
  private redis = "";
  /** Ends each process, the last one first. */
  private readonly ends: (() => Promise<unknown>)[] = [];

  async start(): Promise<void> {
    const port = String(await freePort());
    this.redis = `redis://127.0.0.1:${port}`;
    const options = ["--port", port, "--bind", "127.0.0.1", "--appendonly", "yes"];
    options.push("--appendfsync", "always");
    await this.run("redis-server", options, /Ready to accept connections/);
    await this.run(BINARY, ["scheduler"], /scheduler (works|started)/);
  }

  /** Creates a token and returns its secret. */
  async token(...options: string[]): Promise<string> {
    const made = await promisify(execFile)(BINARY, ["token", "create", ...options], this.place());
    return made.stdout.trim();
  }

  async revokeTokens(principal: string): Promise<void> {
    const token = (...args: string[]) =>
      promisify(execFile)(BINARY, ["token", ...args], this.place());
    const { stdout } = await token("list");
    for (const line of stdout.split("\n")) {
      if (line.includes(principal)) await token("revoke", line.split(" ")[0] as string);
    }
  }

  /** Starts an API process and returns its URL. */
  async api(): Promise<string> {
    const address = `127.0.0.1:${await freePort()}`;
    await this.run(BINARY, ["api", "--listen", address], new RegExp(address));
    return `http://${address}`;
  }

  async stop(): Promise<void> {
    for (const end of this.ends) await end();
    await rm(this.folder, { recursive: true });
    const connection = await connect(AMQP);
    const channel = await connection.createChannel();
    for (const queue of [
      "intake",
      "mailbox",
      "overflow",
      "rejected",
      "dead.steps",
      "steps.default",
    ]) {
      await channel.deleteQueue(`${this.prefix}.${queue}`);
    }
    for (const more of ["", ".dead", ".control", ".events"]) {
      await channel.deleteExchange(this.prefix + more);
    }
    await connection.close();
  }

  /** Starts a program, and waits until it logs that it is ready. */
  private async run(program: string, options: string[], readiness: RegExp): Promise<void> {
    const child = spawn(program, options, { ...this.place(), stdio: ["ignore", "pipe", "pipe"] });
    const ended = new Promise((resolve) => child.once("close", resolve));
    this.ends.unshift(() => {
      child.kill();
      return ended;
    });
    const said: string[] = [];
    await new Promise<void>((ready, failed) => {
      for (const output of [child.stdout, child.stderr]) {
        createInterface(output).on("line", (line) => {
          said.push(line);
          if (readiness.test(line)) ready();
        });
      }
      child.once("error", failed);
      child.once("exit", () => failed(new Error(`${program} has ended:\n${said.join("\n")}`)));
    });
  }

  private place() {
    const env = {
      PATH: process.env.PATH,
      STANDFAST_REDIS: this.redis,
      STANDFAST_AMQP: AMQP,
      STANDFAST_AMQP_PREFIX: this.prefix,
      STANDFAST_BLOBS: join(this.folder, "blobs"),
    };
    return { cwd: this.folder, env };
  }
}

async function freePort(): Promise<number> {
  const server = createServer();
  await new Promise<void>((ready) => server.listen(0, "127.0.0.1", ready));
  const { port } = server.address() as AddressInfo;
  await new Promise((closed) => server.close(closed));
  return port;
}
