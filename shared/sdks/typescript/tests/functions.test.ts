// What only TypeScript's functions do on a real server. `scenarios.test.ts` has the rest.

import { once } from "node:events";
import { setTimeout as delay } from "node:timers/promises";
import { expect, onTestFinished, test, vi } from "vitest";
import { encode } from "../src/codec.js";
import {
  call,
  continueAsNew,
  currentAttempt,
  now,
  random,
  runStep,
  scope,
  TaskCancelled,
  uuid,
  waitForSignal,
} from "../src/index.js";
import { replay } from "../src/testing.js";
import { Connection } from "../src/worker/connection.js";
import { FunctionRig } from "./function-rig.js";
import { gate, ReverseProxy, until } from "./rig.js";
import { supportAgent } from "./support-agent.js";

const rig = new FunctionRig();
const TEMPLATE = `\${{ secrets.KEY }}`;
const range = (length: number) => [...Array(length).keys()];

test.each([true, false])("an agent waits for approvals (WebSocket: %s)", async (allowsUpgrades) => {
  const app = rig.app();
  const { support, sent } = supportAgent(app);
  const { url } = await Object.assign(new ReverseProxy(), { allowsUpgrades }).start(rig.server.url);
  const [first, second] = [
    await support.start({ ticket: "a" }),
    await support.start({ ticket: "b" }),
  ];
  rig.serve(app, { url, concurrency: 1 });
  await rig.answer(second.id, "refund-2", "reject", { note: "too much" });
  await rig.answer(second.id, "refund-1", "modify", { input: { order: "17", cents: 100 } });
  expect(await rig.result(second)).toBe("refunded 100, rejected: too much");
  for (const step of ["refund-1", "refund-2"]) await rig.answer(first.id, step, "approve");
  const output = await rig.result(first);
  expect(sent.map(({ cents }) => cents)).toEqual([100, 500, 500]);
  expect(await replay(support, await rig.client.journal(first.id))).toEqual({
    status: "completed",
    output,
  });
});

test("a call takes two requests, and a conversation is sent once", async () => {
  const app = rig.app();
  const reply = app.step("reply", (texts: string[]) => texts.join("").length);
  const audit = app.step("audit", (texts: string[]) => texts.join("").length, { queue: "audits" });
  const chat = app.task("chat", async () => {
    const texts: string[] = [];
    for (const turn of range(20)) {
      texts.push(`${turn}`.padEnd(20_000, "x"));
      await reply(texts);
    }
    return audit(texts);
  });
  const spy = vi.spyOn(Connection.prototype, "request");
  onTestFinished(() => spy.mockRestore());
  rig.serve(app);
  expect(await rig.result(chat.start())).toBe(400_000);
  const requests = spy.mock.calls.map(([, it]) => it).filter(({ type }) => type !== "heartbeat");
  expect(requests.slice(0, 40).map(({ type }) => type)).toEqual(
    range(20).flatMap(() => ["sync", "complete"]),
  );
  expect(encode(requests, "requests").length).toBeLessThan(440_000);
});

test("values, order and cost survive replay, and suspension is invisible", async () => {
  const app = rig.app();
  const seen: unknown[] = [];
  const cleanUp = vi.fn();
  const fastWon = gate();
  const slow = app.step("slow", () => fastWon.opened);
  const fast = app.step("fast", (text: string) => {
    currentAttempt().addCost({ usd: 1 });
    return { z: new Date(0), a: 2n ** 60n, text, large: "x".repeat(1 << 20) };
  });
  const job = app.task("values", async () => {
    const winner = await Promise.race([slow(), scope("branch", () => fast(TEMPLATE))]);
    fastWon.open();
    seen.push(encode([winner, await now(), await random(), await uuid()], "values"));
    try {
      await waitForSignal("go");
      return [winner?.a, winner?.text];
    } finally {
      await runStep("clean up", cleanUp);
    }
  });
  const task = await job.start();
  const stop = rig.serve(app);
  await rig.suspended(task.id, "signal.go-1");
  await stop();
  expect(cleanUp).not.toHaveBeenCalled();
  rig.serve(app);
  await task.signal("go");
  expect(await rig.result(task)).toEqual([2n ** 60n, TEMPLATE]);
  expect([seen.length, new Set(seen).size, cleanUp.mock.calls.length]).toEqual([2, 1, 1]);
  expect((await task.status()).cost_usd_micros).toBe(1_000_000);
});

test.each([
  [{}, 1],
  [{ functions: 0 }, 3],
  [{ bytes: 100 }, 3],
])("with the cache %j, two waits start the code %i times", async (cache, starts) => {
  const app = rig.app();
  const body = vi.fn(async () => [await waitForSignal("go"), await waitForSignal("go")]);
  const task = await app.task("cached", body).start({ text: "x".repeat(200) });
  rig.serve(app, { cache });
  for (const n of [1, 2]) {
    await rig.suspended(task.id, `signal.go-${n}`);
    await task.signal("go", n);
  }
  expect(await rig.result(task)).toEqual([1, 2]);
  expect(body).toHaveBeenCalledTimes(starts);
});

test("plans and clients start a function by name, and it calls other handlers", async () => {
  const app = rig.app();
  const body = (input: { text: string }) => call<string>("shout", input, { queue: "loud" });
  app.task("relay", body, { labels: { team: "support" } });
  await rig.work(
    { shout: ({ text }: { text: string }) => text.toUpperCase() },
    { queues: ["loud"] },
  );
  rig.serve(app);
  await rig.online("relay");
  const start = () => rig.client.startFunction("relay", { text: "a" }, { key: "relay-a" });
  expect(await rig.result(start())).toBe("A");
  expect(await start().status()).toMatchObject({ state: "completed", labels: { team: "support" } });
  const steps = ["b", "c"].map((text) => ({ id: text, uses: "relay", args: { text } }));
  const task = await rig.client.startPlan({ kind: "relays", steps });
  expect(await rig.result(task)).toBe("C");
  expect((await rig.client.step(task.id, "b.shout-1")).output).toBe("B");
});

test("a running step streams its log, and a stopping worker hands over after it", async () => {
  const release = gate();
  const deploy = (worker: string) => {
    const app = rig.app();
    const where = app.step("where", async (_, attempt) => {
      attempt.log("first token");
      await release.opened;
      return worker;
    });
    const job = app.task("handover", async () => [await where(), await where()], { retry: 1 });
    return { job, stop: rig.serve(app) };
  };
  const { job, stop } = deploy("old");
  const task = await job.start();
  expect(await until(() => rig.client.logs(task.id, "where-1").catch(() => ""))).toBe(
    "first token\n",
  );
  const stopped = stop();
  release.open();
  await stopped;
  deploy("new");
  expect(await rig.result(task)).toEqual(["old", "new"]);
});

test("a function does not time out while its step runs", async () => {
  const app = rig.app();
  const job = app.task("patient", () => runStep("long", () => delay(3000, "done")));
  rig.serve(app);
  expect(await rig.result(job.start({}, { timeout: "2s", retry: 1 }))).toBe("done");
});

test("no step is repeated when connections drop", async () => {
  const app = rig.app();
  const proxy = await new ReverseProxy().start(rig.server.url);
  const ran: number[] = [];
  const job = app.task("dropped", async () => {
    for (const n of range(8)) await runStep("count", () => ran.push(n) % 3 === 0 && proxy.cut());
  });
  rig.serve(app, { url: proxy.url });
  await rig.result(job.start());
  expect(ran).toEqual(range(8));
});

test("a call whose sync response was lost keeps its first attempt", async () => {
  const app = rig.app();
  const proxy = await new ReverseProxy().start(rig.server.url);
  const echo = app.step("echo", (text: string, attempt) => [text, attempt.number]);
  const task = await app.task("lost", () => echo("hi")).start();
  proxy.allowsUpgrades = false;
  proxy.loseResponse = `/v1/claims/${task.id}/main/sync`;
  rig.serve(app, { url: proxy.url });
  expect(await rig.result(task)).toEqual(["hi", 1]);
  expect(proxy.loseResponse).toBeUndefined();
});

test.each(["step", "background job"])("cancellation reaches a running %s", async (kind) => {
  const app = rig.app();
  const started = gate();
  const after = vi.fn();
  const dig = async ({ signal }: { signal: AbortSignal }) => {
    started.open();
    await once(signal, "abort");
    signal.throwIfAborted();
  };
  const job = app.task("dig", (_, context) =>
    (kind === "step" ? runStep("spade", dig) : dig(context)).finally(() => runStep("after", after)),
  );
  const next = app.task("next", () => "free");
  rig.serve(app, { concurrency: 1 });
  const task = await job.start();
  await started.opened;
  await task.cancel();
  await expect(task.result()).rejects.toThrow(TaskCancelled);
  expect(await rig.result(next.start())).toBe("free");
  expect(after).not.toHaveBeenCalled();
});

test("a step's options apply everywhere, even if a call waives them", async () => {
  const app = rig.app();
  const undo = app.step("repay", () => null);
  const options = { approval: true, effect: "irreversible", undo } as const;
  const pay = app.step("pay", (_, attempt) => Boolean(attempt.effectKey), options);
  const job = app.task(
    "payer",
    async () => (await pay()) && call<boolean>("pay", {}, { approval: false }),
  );
  const early = await rig.client.start(pay, {}, { waitForHandlers: true });
  await rig.answer(early.id, "main", "approve");
  rig.serve(app);
  await rig.online("pay");
  const [named, called] = [
    await rig.client.start<boolean>("pay", {}, { approval: false }),
    await job.start(),
  ];
  await rig.answer(named.id, "main", "approve");
  for (const step of ["pay-1", "pay-2"]) await rig.answer(called.id, step, "approve");
  for (const task of [early, named, called]) {
    expect(await rig.result(task)).toBe(true);
  }
});

test("a continuation keeps its queue and labels", async () => {
  const app = rig.app();
  const job = app.task(
    "mover",
    async ({ n }: { n: number }, { id }) => (n ? continueAsNew({ n: n - 1 }) : id),
    { labels: { team: "default" } },
  );
  rig.serve(app, { queues: ["moved"] });
  const labels = { team: "billing" };
  const last = await rig.result(job.start({ n: 2 }, { queue: "moved", labels }));
  expect((await rig.client.get(last)).labels).toEqual(labels);
});
