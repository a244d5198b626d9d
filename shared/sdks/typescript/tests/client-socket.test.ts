// A busy client's WebSocket connection, against a real server.

import { execFile } from "node:child_process";
import { mkdtempSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { inspect, promisify } from "node:util";
import { expect, onTestFinished, test, vi } from "vitest";
import { BUSY_REQUESTS } from "../src/client/socket.js";
import { actingFor, Client, currentTenant, ResultTimeout } from "../src/index.js";
import { Installation } from "./installation.js";
import { gate, ReverseProxy, Rig, until } from "./rig.js";

const rig = new Rig();
const run = promisify(execFile);
const echo = (input: unknown) => input;
const WAITS = { kind: "waits", steps: [{ id: "a", uses: "signal", with: { name: "go" } }] };

/** Starts tasks until one needs no HTTP request. */
async function makeBusy(client: Client, proxy: ReverseProxy): Promise<void> {
  await until(async () => {
    proxy.paths.length = 0;
    await client.startPlan(WAITS);
    return proxy.paths.length === 0;
  });
}

async function busyClient(): Promise<{ client: Client; proxy: ReverseProxy }> {
  await rig.work({ echo });
  const proxy = await new ReverseProxy().start(rig.server.url);
  const client = new Client({ url: proxy.url });
  await makeBusy(client, proxy);
  return { client, proxy };
}

test("a client that runs one task opens no connection", async () => {
  await rig.work({ echo });
  const proxy = await new ReverseProxy().start(rig.server.url);
  const client = new Client({ url: proxy.url });
  expect(await client.start("echo", 1).result()).toBe(1);
  await client.workers();
  expect(proxy.upgrades).toBe(0);
});

test("all tenants share one connection, and get the results and errors of HTTP", async () => {
  const { client, proxy } = await busyClient();
  await rig.work({ who: () => currentTenant() ?? null });
  const tasks = ["a", "b"].map((tenant) => actingFor({ tenant }, () => client.start("who")));
  const all = [...tasks, client.start("who"), client.start("echo", 2n ** 60n)];
  expect(await Promise.all(all.map((it) => it.result()))).toEqual(["a", "b", null, 2n ** 60n]);
  const id = await tasks[0]?.id;
  const foreign = actingFor({ tenant: "b" }, () => client.task(id as string).result());
  await expect(foreign).rejects.toMatchObject({ type: "not_found" });
  const invalid = client.startPlan({ kind: "", steps: [] }).result();
  await expect(invalid).rejects.toMatchObject({ type: "invalid_plan" });
  expect([proxy.upgrades, proxy.paths]).toEqual([1, []]);
  expect(inspect(client, { depth: Infinity })).not.toContain(rig.server.token);
});

test("a large submission uses HTTP, and its result the connection", async () => {
  const { client, proxy } = await busyClient();
  const task = client.startPlan({ ...WAITS, input: { text: "x".repeat(2 << 20) } });
  await task.signal("go", 7);
  expect(await task.result()).toBe(7);
  expect([proxy.count("/batch"), proxy.count("/results")]).toEqual([1, 0]);
});

test("a submission and a wait continue over HTTP when the connection is lost", async () => {
  const { client, proxy } = await busyClient();
  const [started, finished] = [gate(), gate()];
  const slow = vi.fn(() => {
    started.open();
    return finished.opened;
  });
  await rig.work({ slow });
  const waiting = client.start("slow").result();
  await started.opened;
  const submitting = client.start("slow").result();
  proxy.cut();
  finished.open();
  await Promise.all([waiting, submitting]);
  expect([slow.mock.calls.length, proxy.count("/batch")]).toEqual([2, 1]);
  await makeBusy(client, proxy);
  expect(proxy.upgrades).toBe(2);
});

test("a wait that has timed out leaves the connection idle, which closes it", async () => {
  const { client, proxy } = await busyClient();
  const task = await client.startPlan(WAITS);
  await expect(task.result({ timeoutMs: 50 })).rejects.toThrow(ResultTimeout);
  await vi.waitUntil(() => proxy.openUpgrades === 0, 15_000); // before the wait would end
  expect(proxy.paths).toEqual([]);
  expect(await client.start("echo", 1).result()).toBe(1);
});

test("without WebSockets, a client stays on HTTP silently and backs off", async () => {
  await rig.work({ echo });
  const proxy = await new ReverseProxy().start(rig.server.url);
  proxy.allowsUpgrades = false;
  const client = new Client({ url: proxy.url });
  using warn = vi.spyOn(console, "warn");
  const startedAt = performance.now();
  for (let n = 0; n < 5 * BUSY_REQUESTS; n++)
    expect(await client.start("echo", n).result()).toBe(n);
  const seconds = (performance.now() - startedAt) / 1000;
  expect(proxy.refusedUpgrades).toBeGreaterThan(0);
  expect(proxy.refusedUpgrades).toBeLessThanOrEqual(1 + seconds / 2);
  expect(warn).not.toHaveBeenCalled();
});

test("an open request keeps the process alive, and an idle connection does not", async () => {
  await rig.work({ echo });
  const env = { ...process.env, STANDFAST_URL: rig.server.url };
  const { stdout } = await run(process.execPath, ["tests/programs/busy-client.mjs"], { env });
  expect(stdout).toBe("last open\n");
});

test("a token that the connection refuses is read again", async () => {
  const installation = new Installation();
  onTestFinished(() => installation.stop());
  await installation.start();
  const proxy = await new ReverseProxy().start(await installation.api());
  const folder = mkdtempSync(join(rig.server.folder, "rotated-"));
  const useToken = async (principal: string) => {
    const token = await installation.token("--role", "publisher", "--principal", principal);
    writeFileSync(join(folder, "endpoint"), JSON.stringify({ url: proxy.url, token }));
  };
  await useToken("service:old");
  const client = await Client.local(folder);
  await makeBusy(client, proxy);
  await useToken("service:new");
  await installation.revokeTokens("service:old");
  await until(async () => (await client.startPlan(WAITS)) && proxy.count("/healthz"));
  await makeBusy(client, proxy);
  expect(proxy.upgrades).toBe(2);
});
