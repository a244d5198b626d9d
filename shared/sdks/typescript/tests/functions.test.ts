// Durable functions against a real server: calls, waits and workers.

import { once } from "node:events";
import { setTimeout as delay } from "node:timers/promises";
import { expect, onTestFinished, test, vi } from "vitest";
import { encode } from "../src/codec.js";
import {
  call,
  continueAsNew,
  currentAttempt,
  now,
  Permanent,
  random,
  requestInput,
  runStep,
  scope,
  sleep,
  sleepUntil,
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
const UNCACHED = { cache: { functions: 0 } };
const TWICE = { max_attempts: 2, backoff: "10ms" };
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

test("an approver's change does not leak into calls that share arguments", async () => {
  const app = rig.app();
  const text = "x".repeat(2000);
  const echo = app.step("echo", (input: { text: string }) => input.text, { approval: true });
  const task = await app
    .task("edited", async () => [await echo({ text }), await echo({ text })])
    .start();
  rig.serve(app);
  await rig.answer(task.id, "echo-1", "modify", { input: { text: "short" } });
  await rig.answer(task.id, "echo-2", "approve");
  expect(await rig.result(task)).toEqual(["short", text]);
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

test("waits receive early signals and input, expire, and can be cancelled", async () => {
  const app = rig.app();
  const job = app.task("waits", async () => {
    const race = new AbortController();
    const loser = sleep("1d", { signal: race.signal });
    const early = await Promise.race([waitForSignal("early", { key: TEMPLATE }), loser]);
    race.abort();
    const late = waitForSignal("late", { timeout: 20 });
    const ends = await Promise.allSettled([loser, late, sleep(0), sleepUntil(new Date(0))]);
    const answer = await requestInput<number>(TEMPLATE, { schema: { type: "number" } });
    for (const _ of range(60)) void sleep("1d");
    return [early, answer, ...ends.map((end) => ("reason" in end ? end.reason.name : "ok"))];
  });
  const task = await job.start();
  await task.signal("early", "bird", { key: TEMPLATE });
  rig.serve(app, UNCACHED);
  expect((await rig.held(task.id, "input-1")).question?.asked.card).toMatchObject({
    says: TEMPLATE,
  });
  await rig.answer(task.id, "input-1", "respond", { input: 7 });
  expect(await rig.result(task)).toEqual(["bird", 7, "CallCancelled", "Expired", "ok", "ok"]);
  expect((await rig.client.journal(task.id)).open).toEqual([]);
});

test("failures are typed, and retries do not multiply", async () => {
  const app = rig.app();
  const body = vi.fn(() => Promise.reject(new RangeError("down")));
  const flaky = app.step("flaky", body, { retry: TWICE });
  const crashOnce = vi.fn().mockRejectedValueOnce(new Error("the function's own failure"));
  let caught: unknown[] = [];
  const job = app.task("failures", async () => {
    caught = [
      await runStep("inline", body, { retry: TWICE, throwOnFailure: true }).catch((it) => it),
    ];
    await crashOnce();
    caught.push(await flaky().catch((it) => it));
    await flaky({}, { throwOnFailure: true });
  });
  const task = await job.start({}, { retry: { max_attempts: 5, backoff: "0s" } });
  rig.serve(app);
  await rig.answer(task.id, "flaky-1", "skip");
  await expect(task.result()).rejects.toMatchObject({ step: "main", remoteType: "StepFailed" });
  expect(caught).toMatchObject([
    { name: "StepFailed", remoteType: "RangeError" },
    { name: "Skipped" },
  ]);
  expect(body).toHaveBeenCalledTimes(6);
});

test("an invalid call fails the function permanently", async () => {
  const app = rig.app();
  const job = app.task("invalid", () => sleep("soon"));
  rig.serve(app);
  await expect(job.start().result()).rejects.toMatchObject({ reason: "permanent" });
});

test("one slot serves child tasks, wide fan-out and calls that are not awaited", async () => {
  const app = rig.app();
  const forgotten = vi.fn();
  const double = app.step("double", (n: number) => n * 2);
  const child = app.task("child", async ({ n, text }: { n: number; text?: string }) => {
    if (n < 0) throw new Permanent("negative");
    return n === 0 ? continueAsNew() : `${text}${await double(n)}`;
  });
  const parent = app.task("parent", async () => {
    const children = await Promise.all(
      [1, -1, 0].map((n) => child({ n, text: TEMPLATE }).catch(String)),
    );
    const doubled = await Promise.all(range(40).map((n) => double(n)));
    const detached = await child.start({ n: 5, text: "" }).id;
    for (const _ of range(20)) void runStep("forgotten", forgotten);
    return { children, doubled, detached };
  });
  rig.serve(app, { concurrency: 1 });
  const { children, doubled, detached } = await rig.result(parent.start());
  const failures = [/ChildFailed.*negative/, /ChildFailed.*continueAsNew/];
  expect(children).toEqual([`${TEMPLATE}2`, ...failures.map((it) => expect.stringMatching(it))]);
  expect(doubled).toEqual(range(40).map((n) => n * 2));
  expect(await rig.result(rig.client.task(detached))).toBe("10");
  expect(forgotten).toHaveBeenCalledTimes(20);
});

test("handles follow continuations", async () => {
  const app = rig.app();
  const last = new Set<string>();
  const loop = app.task("loop", async ({ left }: { left: number }, { id }) => {
    if (left > 0) return continueAsNew({ left: left - 1 });
    last.add(id);
    return waitForSignal<string>("end");
  });
  rig.serve(app);
  const [signalled, cancelled] = [await loop.start({ left: 1 }), await loop.start({ left: 1 })];
  await Promise.all([rig.client.wait(signalled.id), rig.client.wait(cancelled.id)]);
  await until(() => last.size === 2);
  await Promise.all([signalled.signal("end", "bye"), cancelled.cancel()]);
  expect(await rig.result(rig.client.task(signalled.id))).toBe("bye");
  await expect(cancelled.result()).rejects.toThrow(TaskCancelled);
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
