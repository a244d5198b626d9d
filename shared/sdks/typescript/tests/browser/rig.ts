// A conversation on a real server, whose replies the test streams chunk by chunk.

import { randomUUID } from "node:crypto";
import { onTestFinished } from "vitest";
import { ScopedClient, type ScopedClientOptions } from "../../src/browser/index.js";
import { type Attempt, Permanent } from "../../src/index.js";
import { FunctionRig } from "../function-rig.js";
import { ReverseProxy, until } from "../rig.js";

export const rig = new FunctionRig();

export async function mint(request: object): Promise<string> {
  const response = await fetch(`${rig.server.url}/v1/scoped-tokens`, {
    method: "POST",
    headers: {
      authorization: `Bearer ${rig.server.token}`,
      "content-type": "application/json",
      "standfast-user": "u-17",
    },
    body: JSON.stringify({ can: ["read", "stream", "send", "stop", "answer"], ...request }),
  });
  if (!response.ok) throw new Error(await response.text());
  return ((await response.json()) as { token: string }).token;
}

interface Model {
  emit: (...chunks: unknown[]) => void;
  finish: (result: string) => void;
  fail: (error: Error) => void;
}

/** The messages `stream`, `pay` and `fail` are commands. Others are echoed without chunks. */
export async function conversation() {
  const app = rig.app();
  const name = `chat-${randomUUID()}`;
  const calls: Model[] = [];
  const stream = (_: null, attempt: Attempt) =>
    new Promise<string>((finish, fail) => {
      const emit = (...chunks: unknown[]) => chunks.map((chunk) => attempt.emit(chunk));
      attempt.signal.addEventListener("abort", () => fail(attempt.signal.reason));
      calls.push({ emit, finish, fail });
    });
  // With a shared name, this worker could receive a step that an earlier test has left open.
  const think = app.step(`think-${randomUUID()}`, stream, {
    retry: { max_attempts: 3, backoff: "1ms" },
  });
  const pay = app.step("pay", (cents: number) => `paid ${cents}`, {
    approval: { by: "end_user" },
  });
  const turn = async (history: string[], text: string) => {
    history.push(text);
    if (text === "fail") throw new Permanent("a secret reason");
    if (text === "pay") return pay(500);
    return text === "stream" ? think(null) : `echo ${text}`;
  };
  const backend = app.conversation(name, turn, { onFailure: "fail" });
  rig.serve(app, { graceMs: 0 });
  // The server refuses a message for a function that no worker has announced.
  await rig.online(name);
  const proxy = await new ReverseProxy().start(rig.server.url);
  const token = (more: object = {}) => mint({ conversation: name, key: "k", ...more });
  return {
    backend,
    proxy,
    token,
    client: (options: Partial<ScopedClientOptions> = {}) =>
      new ScopedClient({ url: proxy.url, token, ...options }),
    /** Waits for the next attempt of the streaming step. */
    model: () => until(() => calls.shift()),
  };
}

/** Subscribes until the test ends. */
export function follow(client: ScopedClient): ScopedClient["getSnapshot"] {
  onTestFinished(client.subscribe(() => {}));
  return client.getSnapshot;
}

export const PATIENT = { timeout: 20_000, interval: 10 };
