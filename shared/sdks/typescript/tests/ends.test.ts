// What a worker tells an api, and how it ends when that refuses it, or falls silent, at the wrong moment.

import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { afterEach, expect, test } from "vitest";
import { ApiError, type Attempt, AttemptEnded, LimitReached, Worker } from "../src/index.js";

const CLAIM = {
  ...{ task: "t", step: "s", attempt: 1, epoch: 1, round: 1, handler: "work", input: {} },
  ...{ heartbeat_ms: 10_000, expires_ms: 30_000, inputs: [] },
};

let close = () => {};
afterEach(() => close());

type Answer = [number, object] | undefined;

/** An api that answers by path and body; `undefined` leaves the call open. */
async function api(answer: (path: string, body: string) => Answer | Promise<Answer>) {
  const server = createServer((request: IncomingMessage, response: ServerResponse) => {
    const { pathname } = new URL(request.url ?? "", "http://x");
    response.setHeader("standfast-protocol", "1");
    if (pathname.endsWith("/connect")) return void response.writeHead(404).end();
    text(request).then(async (told) => {
      const [status, body] = (await answer(pathname, told)) ?? [];
      if (status) response.writeHead(status).end(JSON.stringify(body));
    });
  });
  await new Promise<void>((ready) => server.listen(0, "127.0.0.1", ready));
  close = () => {
    server.closeAllConnections();
    server.close();
  };
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

test("a worker that is refused reports what runs, and says why it ends", async () => {
  const told: string[] = [];
  let finish = () => {};
  const url = await api((path) => {
    if (path.endsWith("/workers")) return [200, { again_ms: 60_000 }];
    if (path.endsWith("/control")) return undefined;
    if (path.endsWith("/claims")) {
      if (told.push("claim") === 1) return [200, CLAIM];
      setTimeout(finish, 50); // the handler ends after the refusal
      return [401, { type: "x/unauthorized", detail: "the token holds no more" }];
    }
    told.push(path.split("/").pop() ?? "");
    return [200, { state: "succeeded" }];
  });
  const worker = new Worker({ url });
  worker.handler("work", () => new Promise<void>((resolve) => (finish = resolve)));
  await expect(worker.run()).rejects.toBeInstanceOf(ApiError);
  expect(told).toEqual(["claim", "claim", "complete"]);
});

test("heartbeats tell what an attempt has cost", async () => {
  const heartbeats: object[] = [];
  let completed: object = {};
  const url = await api((path, body) => {
    if (path.endsWith("/workers")) return [200, { again_ms: 60_000 }];
    if (path.endsWith("/control")) return undefined;
    if (path.endsWith("/claims")) return [200, { ...CLAIM, heartbeat_ms: 10 }];
    if (path.endsWith("/heartbeat")) {
      const { cost } = JSON.parse(body);
      if (cost) heartbeats.push(cost);
      return [200, { stop: cost !== undefined, expires_ms: 30_000 }];
    }
    completed = JSON.parse(body);
    worker.stop();
    return [200, { state: "retrying" }];
  });
  const worker = new Worker({ url, concurrency: 1 });
  worker.handler("work", async (_: object, attempt: Attempt) => {
    attempt.addCost({ usd: 0.1, tokens: 800 });
    await new Promise((resolve) => attempt.signal.addEventListener("abort", resolve));
  });
  await worker.run();
  expect(heartbeats[0]).toEqual({ usd: 0.1, tokens: 800 });
  expect(completed).toMatchObject({ cost: { tokens: 800 }, outcome: { cost_usd_micros: 100_000 } });
});

test("what a call may cost is reserved before it", async () => {
  const answers: Answer[] = [
    [200, {}],
    [503, {}],
    [200, {}],
    [409, { type: "x/limit_reached", detail: "$0.10 is left" }],
    [200, { stop: true }],
    [409, { type: "x/fenced" }],
    [409, { type: "x/limit_reached", detail: "nothing is left" }],
  ];
  const reserved: object[] = [];
  let completed: object = {};
  const url = await api((path, body) => {
    if (path.endsWith("/workers")) return [200, { again_ms: 60_000 }];
    if (path.endsWith("/control")) return undefined;
    if (path.endsWith("/claims")) return [200, CLAIM];
    if (path.endsWith("/reserve")) {
      reserved.push(JSON.parse(body).cost);
      return answers.shift();
    }
    completed = JSON.parse(body);
    worker.stop();
    return [200, { state: "failed" }];
  });
  const worker = new Worker({ url, concurrency: 1 });
  worker.handler("work", async (_: object, attempt: Attempt) => {
    await attempt.reserve({ usd: 0.4 });
    attempt.addCost({ usd: 0.3, tokens: 5 });
    await attempt.reserve({ usd: 0.4, tokens: 800 });
    await expect(attempt.reserve({ usd: 1 })).rejects.toBeInstanceOf(LimitReached);
    for (const _ of [1, 2]) {
      await expect(attempt.reserve({ usd: 1 })).rejects.toBeInstanceOf(AttemptEnded);
    }
    await attempt.reserve({ usd: 2 });
  });
  await worker.run();
  const second = { usd: 0.7, tokens: 805 };
  expect(reserved.slice(0, 3)).toEqual([{ usd: 0.4 }, second, second]); // the api was away once
  const outcome = { class: "retryable", message: "nothing is left", cost_usd_micros: 300_000 };
  expect(completed).toMatchObject({ outcome });
});

test("a step that comes after the grace period holds up no end", async () => {
  const worker = new Worker({ url: await api(late), graceMs: 0 });
  let isClaimed = false;
  function late(path: string): [number, object] | undefined {
    if (path.endsWith("/workers")) {
      return isClaimed ? [503, {}] : [200, { again_ms: 60_000 }];
    }
    if (!path.endsWith("/claims")) return [503, {}]; // from now on the api is away
    isClaimed = true;
    worker.stop();
    const until = performance.now() + 20;
    while (performance.now() < until); // the grace period of no time is over before the answer
    return [200, CLAIM];
  }
  worker.handler("work", () => {});
  await worker.run();
}, 15_000);

test("a claim that comes after the word that the worker ends holds up no end", async () => {
  let words = 0;
  let endClaim = () => {};
  const url = await api(async (path) => {
    if (path.endsWith("/workers")) {
      if (++words === 3) endClaim(); // the second word that it ends
      return [200, { again_ms: 60_000 }];
    }
    worker.stop();
    await new Promise<void>((resolve) => (endClaim = resolve));
    return [204, {}];
  });
  const worker = new Worker({ url });
  worker.handler("work", () => {});
  await worker.run();
  expect(words).toBeGreaterThan(2);
});
