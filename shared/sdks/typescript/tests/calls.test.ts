// Starting tasks and awaiting their results, against a real server.

import { hostname } from "node:os";
import { inspect } from "node:util";
import { expect, expectTypeOf, test } from "vitest";
import {
  App,
  Client,
  call,
  defineHandler,
  type Plan,
  ResultTimeout,
  TaskBlocked,
  TaskCancelled,
  TaskFailed,
} from "../src/index.js";
import { runTask } from "../src/testing.js";
import { ONCE, ReverseProxy, Rig, until } from "./rig.js";

const rig = new Rig();
const TEMPLATE = `\${{ input.secret }}`;
const waits: Plan = { kind: "waits", steps: [{ id: "go", uses: "signal", with: { name: "go" } }] };
const echo = (input: unknown) => input;

test("a handler's input and result are plain JSON, or are refused", async () => {
  const at = new Date(0);
  await rig.work({ dated: () => ({ at }) });
  await expect(rig.client.start("dated", { at })).rejects.toThrow("input.at: expected plain JSON");
  await expect(rig.client.start("dated").result()).rejects.toThrow(
    "output.at: expected plain JSON",
  );
  const caller = new App().task("caller", () => call("dated", { at }));
  await expect(runTask(caller)).rejects.toThrow("dated.input.at: expected plain JSON");
});

test("types flow from a handler's definition to its result", async () => {
  const { client } = rig;
  const shout = defineHandler("shout", async ({ text }: { text: string }) => ({
    text: text.toUpperCase(),
    at: [new Date(0).toISOString()],
  }));
  await rig.work({ shout: shout.run });
  const result = await client.start(shout, { text: "hi" }).result({ timeoutMs: 2 ** 32 });
  expectTypeOf(result).toEqualTypeOf<{ text: string; at: string[] }>();
  expect(result).toEqual({ text: "HI", at: ["1970-01-01T00:00:00.000Z"] });
  const handle = await client.start<typeof shout>("shout", { text: "ho" }, { key: "müller-张" });
  expect((await handle.result()).text).toBe("HO");
  expect((await client.task<typeof shout>(handle.id).result({ timeoutMs: 0 })).text).toBe("HO");
  const again = client.start<{ text: string }>("shout", { text: "ho" }, { key: "müller-张" });
  expect([await again.id, (await again.result()).text]).toEqual([handle.id, "HO"]);
  expect(inspect([client, handle], { depth: 9 })).not.toContain("Bearer");
  // @ts-expect-error: the input has the wrong type
  await expect(client.start(shout, { text: 1 }, ONCE).result()).rejects.toThrow(/TypeError/);
  // @ts-expect-error: the name is misspelled
  await expect(client.start<typeof shout>("shuot", { text: "" })).rejects.toMatchObject({
    type: "invalid_plan",
    errors: [{ pointer: "/steps/0/uses" }],
  });
  // @ts-expect-error: the option does not exist
  await expect(client.start("shout", {}, { retries: 1 })).rejects.toThrow(/option "retries"/);
  // @ts-expect-error: the option does not exist
  await expect(handle.result({ timeout: 1 })).rejects.toThrow(/timeoutMs/);
});

test("input is literal and exact, also in added steps", async () => {
  await rig.work({
    echo,
    first: (args: unknown, attempt) => attempt.addStep({ id: "next", uses: "last", args }),
    last: (input: unknown, attempt) => attempt.setResult({ input }),
  });
  for (const input of [null, 0, "", TEMPLATE, [9007199254740993n, 2n ** 64n - 1n, 1e20, 2 ** 60]]) {
    expect(await rig.client.start("echo", input).result()).toEqual(input);
    expect(await rig.client.start("first", input).result()).toEqual({ input });
  }
  expect(await rig.client.start("echo").result()).toEqual({});
  await expect(rig.client.start("echo", { n: NaN })).rejects.toMatchObject({ path: "input.n" });
});

test("a failure carries the remote type, cause and stack", async () => {
  await rig.work({
    fail: function deepInside() {
      throw new TypeError("fetch failed", { cause: new Error("refused") });
    },
  });
  const blocked = rig.client.start("fail", {}, ONCE);
  await expect(blocked.result()).rejects.toThrow(TaskBlocked);
  await expect(blocked.result()).rejects.toMatchObject({
    message: expect.stringContaining("TypeError: fetch failed"),
    stack: expect.stringMatching(/deepInside.*Caused by: Error: refused/s),
    ...{ step: "main", remoteType: "TypeError", remoteCause: "Error: refused" },
  });
  const waiting = rig.client.wait(await blocked.id);
  await blocked.cancel("enough");
  expect((await waiting).state).toBe("cancelled");
  await expect(blocked.result()).rejects.toThrow(TaskCancelled);
  const steps = [{ id: "a", uses: "fail", on_failure: "fail", ...ONCE }];
  await expect(rig.client.startPlan({ kind: "fails", steps }).result()).rejects.toThrow(TaskFailed);
});

test("a handle times out, pauses, resumes and signals", async () => {
  const handle = rig.client.task(await rig.client.submit(waits));
  const result = handle.result();
  for (const timeoutMs of [0, 20])
    await expect(handle.result({ timeoutMs })).rejects.toThrow(ResultTimeout);
  await expect(handle.result({ signal: AbortSignal.timeout(1) })).rejects.toThrow(/aborted/);
  await expect(rig.client.task("nope").result()).rejects.toMatchObject({ type: "not_found" });
  await handle.pause();
  expect((await handle.status()).pause).toBeDefined();
  await handle.resume();
  await handle.signal("go", { id: 2n ** 60n });
  expect(await result).toEqual({ id: 2n ** 60n });
});

test("a call waits for its handler and its approval, and leaves logs and artifacts", async () => {
  const { client } = rig;
  const handle = await client.start("later", {}, { approval: true, waitForHandlers: true });
  await rig.work({
    later: async (_, attempt) => {
      attempt.log("größe");
      await attempt.artifact("out/a b", new Uint8Array([0, 255]));
    },
  });
  for await (const { question } of client.inbox()) {
    if (question?.task === handle.id)
      await client.answer(question, "approve", { digest: question.digest });
  }
  let followed = "";
  for await (const text of client.followLogs(handle.id)) followed += text;
  expect(await handle.result()).toBeNull();
  expect([followed, await client.logs(handle.id)]).toEqual(["größe\n", "größe\n"]);
  expect(await client.artifacts(handle.id)).toMatchObject([{ name: "out/a b", bytes: 2 }]);
  expect([...(await client.artifact(handle.id, "main", "out/a b"))]).toEqual([0, 255]);
  expect(await rig.online("later")).toMatchObject({ host: hostname(), pid: process.pid });
});

test("batch items are independent, and a lost response creates no duplicates", async () => {
  const proxy = await new ReverseProxy().start(rig.server.url);
  const client = new Client({ url: proxy.url });
  const { id } = await client.submit(waits, "müller-1");
  proxy.loseResponse = "/v1/tasks/batch";
  proxy.bodyBytesMax = 2000;
  const large = { ...waits, input: { text: "x".repeat(2000) } };
  const items = [waits, { plan: waits, key: "müller-1" }, { kind: "", steps: [] }, large, waits];
  expect(await client.submitMany(items)).toMatchObject([
    { value: { created: false } },
    { value: { id } },
    { reason: { type: "invalid_plan" } },
    { reason: { status: 413, message: expect.stringContaining("too large for the proxy") } },
    { value: { created: true } },
  ]);
});

test("a burst of calls shares a few requests", async () => {
  const proxy = await new ReverseProxy().start(rig.server.url);
  const client = new Client({ url: proxy.url });
  await rig.work({ burst: echo }, { concurrency: 64 });
  const numbers = Array.from({ length: 1001 }, (_, n) => n);
  expect(await Promise.all(numbers.map((n) => client.start("burst", n).result()))).toEqual(numbers);
  expect(proxy.count("/batch")).toBe(2);
  expect(proxy.count("/results")).toBeLessThan(8);
});

test("waits that start one by one are merged, survive an outage and leave no request", async () => {
  const proxy = await new ReverseProxy().start(rig.server.url);
  proxy.allowsUpgrades = false; // It can count only the requests that use HTTP.
  const client = new Client({ url: proxy.url });
  const plan = { kind: "many", steps: [{ id: "a", uses: "signal", with: { name: "all" } }] };
  const results = [];
  for (let n = 0; n < 40; n++) results.push((await client.startPlan(plan)).result());
  await until(() => proxy.openRequests <= 16);
  proxy.outage = 404;
  proxy.cut();
  const before = proxy.paths.length;
  await until(() => proxy.paths.length > before);
  proxy.outage = undefined;
  await client.signal("all", { payload: 7 });
  expect(await Promise.all(results)).toEqual(Array(40).fill(7));
  await expect((await client.startPlan(waits)).result({ timeoutMs: 50 })).rejects.toThrow(
    ResultTimeout,
  );
  await until(() => proxy.openRequests === 0);
});

test("a rejected token names its setting", async () => {
  const client = new Client({ url: rig.server.url, token: "sf_unknown" });
  await expect(client.workers()).rejects.toThrow(/STANDFAST_TOKEN/);
});
