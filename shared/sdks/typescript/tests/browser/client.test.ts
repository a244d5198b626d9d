// The client for scoped tokens, on a real server.

import { runInNewContext } from "node:vm";
import { build } from "esbuild";
import { expect, test, vi } from "vitest";
import { ScopedClient, type ScopeEvent } from "../../src/browser/index.js";
import { INITIAL_STATE, reduce } from "../../src/browser/state.js";
import { waitForSignal } from "../../src/index.js";
import { until } from "../rig.js";
import { conversation, follow, mint, PATIENT, rig } from "./rig.js";

test("the bundle has only an event parser from outside, and runs with only web APIs", async () => {
  const { outputFiles, metafile } = await build({
    entryPoints: ["src/browser/index.ts"],
    platform: "browser",
    globalName: "sdk",
    bundle: true,
    metafile: true,
    write: false,
  });
  const others = Object.keys(metafile.inputs).filter((it) => !it.startsWith("src/browser/"));
  const own = others.filter((it) => !it.includes("node_modules/eventsource-parser/"));
  expect(own).toEqual(["src/exact-json.ts", "src/sse.ts"]);
  const web = { fetch, crypto, AbortController, AbortSignal, TextDecoderStream, URLSearchParams };
  const timers = { setTimeout, clearTimeout, queueMicrotask };
  const sdk = runInNewContext(`${outputFiles[0]?.text}; sdk`, { ...web, ...timers });
  const client = new sdk.ScopedClient({ url: rig.server.url, token: (await conversation()).token });
  const state = follow(client);
  await client.send("hi");
  await until(() => state().turns[0]?.text === "echo hi");
});

test("the stream resumes after an outage, an expired token and a pause", async () => {
  const chat = await conversation();
  const token = vi.fn(() => chat.token({ expires: "2s" }));
  const client = chat.client({ token });
  const unsubscribe = client.subscribe(() => {});
  const text = () => client.getSnapshot().turns[0]?.text;
  await client.send("stream");
  const model = await chat.model();
  model.emit("a");
  await until(() => text() === "a");
  chat.proxy.outage = 502;
  chat.proxy.cut();
  model.emit("b");
  await until(() => client.getSnapshot().error?.status === 502);
  chat.proxy.outage = undefined;
  await until(() => text() === "ab" && token.mock.calls.length > 1);
  unsubscribe();
  await until(() => chat.proxy.openRequests === 0);
  model.emit("c");
  model.finish("done");
  const turns = [
    { text: "abc", state: "completed", result: "done", message: { user: "user:u-17" } },
  ];
  await expect.poll(follow(client), PATIENT).toMatchObject({ connection: "live", turns });
  expect(client.getSnapshot()).toBe(client.getSnapshot());
});

test("concurrent requests share one refresh, and a failed one is retried", async () => {
  const chat = await conversation();
  const token = vi.fn(chat.token).mockResolvedValueOnce("stale");
  const client = chat.client({ token });
  await Promise.all([client.read(), client.read(), client.read()]);
  expect(token).toHaveBeenCalledTimes(2);
  token.mockRejectedValueOnce(new Error("restarting"));
  expect(await chat.client({ token }).read()).toMatchObject({ user: "user:u-17" });
});

test("retried messages are stored once and in order", async () => {
  const chat = await conversation();
  const client = chat.client();
  chat.proxy.loseResponse = "/v1/scope/messages";
  expect(await Promise.all([client.send("a"), client.send("b")])).toEqual([1, 2]);
  expect(chat.proxy.count("/messages")).toBe(3);
});

test("a request is answered once", async () => {
  const client = (await conversation()).client();
  const state = follow(client);
  await client.send("pay");
  const { id } = await until(() => state().requests[0]);
  await client.answer(id, "approve");
  await expect.poll(state, PATIENT).toMatchObject({ requests: [], turns: [{ text: "paid 500" }] });
  await expect(client.answer(id, "reject")).rejects.toMatchObject({ status: 409 });
});

test("a task's token sends signals and receives the result", async () => {
  const app = rig.app();
  const wait = app.task("wait", () => waitForSignal("go"));
  rig.serve(app);
  await rig.online("wait");
  const token = await mint({ task: (await wait.start()).id, signals: ["go"] });
  const client = new ScopedClient({ url: rig.server.url, token });
  await client.signal("go", "now");
  await expect.poll(follow(client), PATIENT).toMatchObject({ turns: [{ text: "now" }] });
  expect(await client.stop()).toBe(false);
});

test("errors say what to fix", async () => {
  const chat = await conversation();
  const cases = [
    [{ fetch: () => Promise.reject(new TypeError("failed")) }, "reconnecting", "--allow-origin"],
    [{ fetch: async () => new Response("<html>") }, "failed", "check `url`"],
    [{ token: () => '{"token": "x"}' }, "reconnecting", "without JSON or quotes"],
    [{ token: () => "wrong" }, "failed", "scoped token"],
    [{ token: () => chat.token({ can: ["read"] }) }, "failed", "without `stream`"],
  ] as const;
  for (const [options, connection, message] of cases) {
    const state = follow(chat.client(options));
    expect((await until(() => state().error)).message).toContain(message);
    expect(state().connection).toBe(connection);
  }
  await expect(chat.client({}).stop()).rejects.toThrow(/^\/turn: expected the number of the turn$/);
});

const chunk = (step: string, data: unknown, turn = 1) => ({ type: "chunk", step, data, turn });
const end = (result: unknown) => ({ type: "end", state: "completed", result });

test.each([
  ["parallel steps", [chunk("a", "1"), chunk("b", "x"), chunk("a", "2")], ["12\n\nx"]],
  ["a retry", [chunk("a", "1"), chunk("b", "x"), { type: "retry", step: "a", attempt: 2 }], ["x"]],
  ["a gap", [{ type: "gap" }, chunk("a", "lo"), end("Hello")], ["Hello"]],
  ["no text", [chunk("a", { percent: 50 }), end({ total: 2 })], ['{"total":2}']],
  ["a task's rewind", [chunk("a", "1"), chunk("a", "2", 2), { type: "rewind", turn: 2 }], []],
  ["an unknown event", [chunk("a", "1"), { type: "future" }], ["1"]],
])("the text of turns with %s", (_, events, texts) => {
  const whole = events.map((event) => ({ turn: 1, attempt: 1, ...event }) as ScopeEvent);
  expect(whole.reduce(reduce, INITIAL_STATE).turns.map(({ text }) => text)).toEqual(texts);
});
