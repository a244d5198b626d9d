// Addresses, transports and outages, against a real server.

import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import * as https from "node:https";
import { describe, expect, test } from "vitest";
import {
  type Address,
  Client,
  ConfigurationError,
  type Handler,
  LimitReached,
  NotSent,
  TaskCancelled,
  Worker,
} from "../src/index.js";
import { gate, listen, ONCE, ReverseProxy, Rig, until } from "./rig.js";

const rig = new Rig();

describe.each(["socket", "polling"])("a worker that uses %s", (transport) => {
  async function proxied(): Promise<ReverseProxy> {
    const proxy = await new ReverseProxy().start(rig.server.url);
    proxy.allowsUpgrades = transport === "socket";
    return proxy;
  }

  test("serves two queues with one slot, and receives cancellations", async () => {
    const proxy = await proxied();
    const started = gate();
    await rig.work(
      {
        echo: (input) => input,
        dig: (_, { signal }) => {
          started.open();
          return once(signal, "abort");
        },
      },
      { url: proxy.url, queues: ["a", "b"], concurrency: 1 },
    );
    const digging = rig.client.start("dig", {}, { queue: "a" });
    await started.opened;
    await digging.cancel();
    await expect(digging.result()).rejects.toThrow(TaskCancelled);
    for (const queue of "aaaaabbba")
      expect(await rig.client.start("echo", queue, { queue }).result()).toBe(queue);
    expect(proxy.count("/complete")).toBe(transport === "socket" ? 0 : 10);
  });

  test("records effects and reserves budget", async () => {
    const proxy = await proxied();
    const effect = { class: "irreversible", request: 1 } as const;
    const refuse = () => Promise.reject(new NotSent("the bank is closed"));
    const spend: Handler = async (_, attempt) => {
      await attempt.reserve({ usd: 0.25 });
      const { reserved } = await attempt.headroom({ usd: 2 });
      const refused = await attempt
        .effect({ ...effect, name: "a", send: refuse })
        .catch((it) => it);
      const receipt = await attempt.effect({ ...effect, name: "b", send: () => ({ id: 7 }) });
      const excess = await attempt.reserve({ usd: 2 }).catch((it) => it);
      seen.push(reserved, refused, receipt, excess);
    };
    const seen: unknown[] = [];
    await rig.work({ spend }, { url: proxy.url });
    await rig.client.start("spend", {}, { ...ONCE, lease: { limits: { usd: 1 } } }).result();
    expect(seen).toEqual([{ usd: 1 }, expect.any(NotSent), { id: 7 }, expect.any(LimitReached)]);
    const routes = ["/reserve", "/headroom", "/a", "/not-landed", "/b", "/receipt"];
    const expected = transport === "socket" ? [0, 0, 0, 0, 0, 0] : [2, 1, 1, 1, 1, 1];
    expect(routes.map((route) => proxy.count(route))).toEqual(expected);
  });

  test.each([404, 200])("keeps its result while a proxy returns an HTML %i", async (status) => {
    const proxy = await proxied();
    let runs = 0;
    const work = () => {
      if (++runs > 1) return runs;
      proxy.outage = status;
      proxy.cut();
      return runs;
    };
    await rig.work({ work }, { url: proxy.url, concurrency: 1 });
    const result = rig.client.start("work").result();
    await until(() => proxy.count("/complete") > 1);
    proxy.outage = undefined;
    expect([await result, await rig.client.start("work").result()]).toEqual([1, 2]);
  });

  test("runs each step once and within its concurrency while connections drop", async () => {
    const proxy = await proxied();
    const seen = { runs: 0, running: 0, peak: 0 };
    const count = async () => {
      seen.peak = Math.max(seen.peak, ++seen.running);
      if (++seen.runs % 20 === 0) proxy.cut();
      await rig.client.workers();
      seen.running--;
    };
    await rig.work({ count }, { url: proxy.url, concurrency: 3 });
    await Promise.all(Array.from({ length: 70 }, () => rig.client.start("count").result()));
    expect(seen.runs).toBe(70);
    expect(seen.peak).toBeLessThanOrEqual(3);
  });
});

test.each([
  ["reserve", "/reserve"],
  ["intent", "/effects/pay"],
  ["receipt", "/receipt"],
])("the %s request that is lost with the socket is retried over HTTP", async (lost, route) => {
  const proxy = await new ReverseProxy().start(rig.server.url);
  // The worker notices the cut only after it has written the request.
  const cutBefore = (type: string) => void (type === lost && proxy.cut());
  let sent = 0;
  const send = () => {
    cutBefore("receipt");
    return ++sent;
  };
  const pay: Handler = async (_, attempt) => {
    cutBefore("reserve");
    await attempt.reserve({ usd: 0.1 });
    cutBefore("intent");
    return attempt.effect({ name: "pay", class: "irreversible", request: 1, send });
  };
  await rig.work({ [lost]: pay }, { url: proxy.url });
  expect(await rig.client.start(lost, {}, ONCE).result()).toBe(1);
  expect([sent, proxy.count(route)]).toEqual([1, 1]);
});

test("a polling worker moves to a socket and keeps its running attempt", async () => {
  const proxy = await new ReverseProxy().start(rig.server.url);
  proxy.allowsUpgrades = false;
  await rig.work(
    {
      move: async (_, attempt) => {
        proxy.allowsUpgrades = true;
        await until(() => proxy.upgrades > 0);
        return [attempt.number, await rig.client.start("inner").result()];
      },
      inner: () => "done",
    },
    { url: proxy.url },
  );
  expect(await rig.client.start("move").result()).toEqual([1, "done"]);
  expect(proxy.count("/complete")).toBe(0);
});

test("a large output is stored, and an oversized one fails once", async () => {
  await rig.work({ large: (mib: number) => "x".repeat(mib << 20) }, { concurrency: 1 });
  await expect(rig.client.start("large", 19).result()).rejects.toMatchObject({
    reason: "permanent",
  });
  expect((await rig.client.start<string>("large", 5).result()).length).toBe(5 << 20);
});

test("a loopback URL needs no scheme, and a token may end in a newline", async () => {
  const { url, token } = JSON.parse(readFileSync(`${rig.data}/endpoint`, "utf8"));
  const client = new Client({ url: `${new URL(url).host}/`, token: `${token}\n` });
  expect(await client.workers()).not.toEqual([]);
});

test("a wrong setup fails without retries, names the cause and reveals no secret", async () => {
  const { url, folder } = rig.server;
  const command = "req -x509 -newkey ed25519 -nodes -subj /CN=test -keyout key -out cert";
  execFileSync("openssl", command.split(" "), { cwd: folder, stdio: "ignore" });
  const [key, cert] = ["key", "cert"].map((name) => readFileSync(`${folder}/${name}`));
  const location = `https://${await listen(https.createServer({ key, cert }))}`;
  const redirecting = createServer((_, response) => response.writeHead(308, { location }).end());
  const cases: [Address, RegExp][] = [
    [{ url: location }, /self-signed.*NODE_EXTRA_CA_CERTS/],
    [{ url: await listen(redirecting) }, /redirects to https:/],
    [{ url: url.replace("http", "https") }, /uses TLS/],
    [{ url: url.replace("http", "ftp") }, /url: expected http/],
    [{ url: url.replace("//", "//ana:secret@") }, /no credentials/],
    [{ url, token: "secret\nsecret" }, /token: expected/],
  ];
  for (const [address, reason] of cases) {
    const calls = [
      new Client(address).start("a").result(),
      new Worker(address).handler("a", () => {}).run(),
    ];
    for (const error of await Promise.all(calls.map((call) => call.catch((error) => error)))) {
      expect(error).toBeInstanceOf(ConfigurationError);
      expect(error.message).toMatch(reason);
      expect(error.message).not.toContain("secret");
    }
  }
  const unknown = new Worker({ url, token: "sf_unknown" }).handler("a", () => {});
  await expect(unknown.run()).rejects.toMatchObject({ type: "unauthorized" });
});

test("a local worker and client follow their server across a restart", async () => {
  await rig.work({ again: () => "back" });
  const steps = [
    { id: "go", uses: "signal", with: { name: "go" } },
    { id: "run", uses: "again", needs: ["go"] },
  ];
  const handle = await rig.client.startPlan({ kind: "restart", steps });
  const result = handle.result();
  await rig.server.kill();
  await rig.server.start();
  await handle.signal("go");
  expect(await result).toBe("back");
});
