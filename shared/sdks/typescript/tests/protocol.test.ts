// The exchange of protocol versions.

import { createServer } from "node:http";
import { expect, test } from "vitest";
import { Client, ConfigurationError, Worker } from "../src/index.js";
import { collect, gate, listen, ReverseProxy, Rig, until } from "./rig.js";

const rig = new Rig();
const TASK = "t07-4k9v2mq8r5x1c";

/** Returns the number of calls, each of which should have sent one request. */
async function expectEachToFail(url: string, message: RegExp): Promise<number> {
  const client = new Client({ url });
  const calls: (() => Promise<unknown>)[] = [
    () => client.queues(),
    () => client.start("echo").result(),
    () => client.task(TASK).result(),
    () => collect(client.stream(TASK)),
    () => new Worker({ url }).handler("echo", () => {}).run(),
  ];
  for (const call of calls) {
    const error = (await call().catch((error) => error)) as Error;
    expect(error).toBeInstanceOf(ConfigurationError);
    expect(error.message).toMatch(message);
  }
  return calls.length;
}

test("a refusal is not retried", async () => {
  const proxy = await new ReverseProxy().start(rig.server.url);
  proxy.protocol = "2";
  expect(await expectEachToFail(proxy.url, /upgrade/i)).toBe(proxy.paths.length);
});

test("an older server is named, also on a stream that stays open", async () => {
  const versions: unknown[] = [];
  const older = createServer(({ url, headers }, response) => {
    versions.push(headers["standfast-protocol"]);
    const type = url?.includes("/stream") ? "text/event-stream" : "application/json";
    response.writeHead(200, { "content-type": type }).flushHeaders();
  });
  const count = await expectEachToFail(await listen(older), /upgrade the server first/);
  expect(versions).toEqual(Array(count).fill("1"));
});

test("a running worker ends without failing its step", async () => {
  const proxy = await new ReverseProxy().start(rig.server.url);
  const [entered, upgraded] = [gate(), gate()];
  const worker = new Worker({ url: proxy.url }).handler("slow", () => {
    entered.open();
    return upgraded.opened;
  });
  const ended = worker.run().catch((error) => error);
  await rig.online("slow");
  const { id } = await rig.client.start("slow");
  await entered.opened;
  const announced = proxy.count("/workers");
  proxy.protocol = "2";
  proxy.cut();
  await until(() => proxy.count("/workers") > announced);
  upgraded.open();
  expect((await ended).message).toMatch(/upgrade/i);
  expect(proxy.count("/complete")).toBeLessThanOrEqual(1);
  expect((await rig.client.step(id, "main")).state).not.toBe("failed");
});
