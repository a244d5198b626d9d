// Published values, labels and callback URLs.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import {
  actingFor,
  callback,
  continueAsNew,
  Expired,
  publish,
  ResultTimeout,
  runStep,
  scope,
  setLabels,
  sleep,
  TaskCancelled,
  waitForSignal,
} from "../src/index.js";
import { after, crashAtEveryBoundary, replay, runHandler, runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { BINARY, collect, until } from "./rig.js";

const rig = new FunctionRig();
const SOON = { timeoutMs: 20_000 };
const delayed = (body: unknown) => after("1h", body);
let tasks = 0;

/** Defines a task whose worker replays it whenever it resumes. */
function served<Input extends object | undefined, T>(
  body: (input: Input) => Promise<T>,
  app = rig.app(),
) {
  const task = app.task(`job-${tasks++}`, body);
  rig.serve(app, { cache: { functions: 0 } });
  return task;
}

/** A task that has only just ended refuses a rewind. */
function rewind(task: string, to: string): Promise<unknown> {
  return vi.waitFor(() => rig.rewind(task, { to }), SOON.timeoutMs);
}

async function post(url: unknown, body: unknown): Promise<number> {
  const headers = { "content-type": "application/json" };
  return (await fetch(String(url), { method: "POST", headers, body: JSON.stringify(body) })).status;
}

describe("published values", () => {
  test("are read, awaited and watched, and follow a rewind and a fork", async () => {
    const job = served(async () => {
      await Promise.all([publish("status", "waiting"), publish("zero", 0)]);
      const status = await waitForSignal<string>("go");
      await setLabels({ status });
      await publish("zero", null);
      void publish("status", status);
    });
    const task = await job.start();
    expect(await task.waitPublished("zero", SOON)).toBe(0);
    for (const timeoutMs of [0, 10]) {
      await expect(task.waitPublished("toString", { timeoutMs })).rejects.toThrow(ResultTimeout);
    }
    const waiting = { status: "waiting", zero: 0 };
    const watch = task.watchPublished();
    expect((await watch.next()).value).toEqual(waiting);
    await task.signal("go", "done");
    const done = { status: "done" };
    expect((await collect(watch)).at(-1)).toEqual(done);
    expect((await task.status()).labels).toEqual(done);
    await expect(task.waitPublished("zero")).rejects.toThrow("has completed without");
    expect(await crashAtEveryBoundary(job, {}, { signals: { go: ["done"] } })).toEqual(
      expect.objectContaining({ published: done, labels: done }),
    );

    const fork = rig.client.task(await rig.client.fork(task.id, { from: "publish.zero-1" }));
    await rewind(task.id, "signal.go-1");
    for (const it of [task, fork]) {
      await rig.suspended(it.id, "signal.go-1");
      expect(await it.published()).toEqual(waiting);
      await it.signal("go", it.id);
      await rig.result(it);
      expect(await it.published()).toEqual({ status: it.id });
    }
  });

  test("carry over to a continuation, which a scoped stream follows", async () => {
    const job = served(async ({ round }: { round: number }): Promise<unknown> => {
      const done = await callback();
      await setLabels({ [`round${round}`]: "yes" });
      await publish(`url${round}`, done.url);
      const body = await done.result();
      await runStep("say", (attempt) => attempt.emit(body));
      return round < 2 ? continueAsNew({ round: round + 1 }) : body;
    });
    const task = await actingFor({ tenant: "acme" }, () => job.start({ round: 1 }));
    const stream = await rig.scoped(await task.token(), "/stream");
    for (const n of [1, 2])
      expect(await post(await task.waitPublished(`url${n}`, SOON), n)).toBe(200);
    let text = "";
    for await (const bytes of stream.body ?? []) {
      text += Buffer.from(bytes);
      if (/"result":2.*\n/.test(text) && /url1.*url2/.test(text)) break;
    }
    expect(text.match(/"data":\d|"type":"end"/g)).toEqual(['"data":1', '"data":2', '"type":"end"']);
    const run = await runTask(job, { round: 1 }, { callbacks: [1, 2] });
    expect(Object.keys(await task.published())).toEqual(Object.keys(run.published));
    expect((await task.status()).labels).toEqual(run.labels);
  });

  test("carry over to later turns", async () => {
    const app = rig.app();
    const chat = app.conversation("chat", (_, key: string) => publish(key, true));
    rig.serve(app);
    const watch = chat.watchPublished(1);
    expect((await watch.next()).value).toEqual({});
    await Promise.all([chat.waitPublished(1, "b", SOON), chat.send(1, "a"), chat.send(1, "b")]);
    expect(await chat.published(1)).toEqual({ a: true, b: true });
    expect((await watch.next()).value).toEqual({ a: true, b: true });
  });

  test("are refused where they cannot be recorded, or are too large", async () => {
    const inStep = served(() => runStep("work", () => publish("status", 1)));
    await expect(inStep.start().result()).rejects.toThrow("inside step work-1, where it cannot");
    await expect(runHandler(() => publish("status", 1))).rejects.toThrow("in a running task");
    const large = served(() => publish("text", "a".repeat(70_000)));
    await expect(large.start().result()).rejects.toThrow("64 KiB");
    await expect(runTask(large)).rejects.toThrow("64 KiB");
    await large.function(); // A direct call has no clients.
  });
});

describe("callbacks", () => {
  test("take early posts, in any order and with long IDs", async () => {
    const job = served(async () => {
      const create = () => scope("s".repeat(80), () => callback({ schema: z.number() }));
      const [first, second] = [await create(), await create()];
      await publish("urls", [first.url, second.url]);
      await waitForSignal("go");
      const bodies = [await second.result(), await first.result()];
      const third = await create();
      await sleep(1);
      return [...bodies, await first.result(), third.url === first.url];
    });
    const task = await job.start();
    const [first, second] = await task.waitPublished<string[]>("urls", SOON);
    expect([
      await post(first, 1),
      await post(first, 1),
      await post(first, 9),
      await post(second, 2),
    ]).toEqual([200, 200, 409, 200]);
    await task.signal("go");
    const output = [2, 1, 1, false];
    expect(await rig.result(task)).toEqual(output);
    expect(await replay(job, await rig.client.journal(task.id))).toMatchObject({ output });
    const scenario = { callbacks: [delayed(1), 2], signals: { go: [1] } };
    expect(await crashAtEveryBoundary(job, {}, scenario)).toMatchObject({ output });
  });

  test("expire, and can lose races", async () => {
    const job = served(async () => {
      const [late, raced, lost] = [
        await callback({ timeout: 1 }),
        await callback(),
        await callback(),
      ];
      const hasExpired = await late.result().catch((error) => error instanceof Expired);
      for (const it of [raced, raced, lost]) await Promise.race([it.result(), sleep(1)]);
      await publish("urls", [late.url, raced.url]);
      return [hasExpired, await raced.result()];
    });
    const task = await job.start();
    const [late, raced] = await task.waitPublished<string[]>("urls", SOON);
    expect([await post(late, 1), await post(raced, 2)]).toEqual([410, 200]);
    expect(await rig.result(task)).toEqual([true, 2]);
    const callbacks = [1, 2].map(delayed);
    expect((await crashAtEveryBoundary(job, {}, { callbacks })).output).toEqual([true, 2]);
  });

  test("close when their task is cancelled, whose cleanup can still publish", async () => {
    const key = "status".repeat(20);
    const job = served(async () => {
      const done = await callback();
      await publish("url", done.url);
      await done.result().finally(() => publish(key, "stopped"));
    });
    const task = await job.start();
    await rig.suspended(task.id, "callback-1.wait");
    await task.cancel();
    expect(await task.waitPublished(key, SOON)).toBe("stopped");
    await expect(task.waitPublished("other")).rejects.toThrow(TaskCancelled);
    expect(await post((await task.published()).url, 1)).toBe(410);
    expect((await runTask(job, {}, { cancel: "1h" })).published[key]).toBe("stopped");
  });

  test("have no URL on a server that does not know its own", async () => {
    const job = rig.app().task("job", async () => (await callback()).url);
    const { journal } = await runTask(job);
    Object(journal.entries[0]?.output).url = null;
    await expect(replay(job, journal)).rejects.toThrow("--public-url");
  });

  async function ordered(kind: "step" | "closure") {
    const app = rig.app();
    const urls: string[] = [];
    const send = (url: string) => void urls.push(url);
    const options = { effect: "irreversible" } as const;
    const order = kind === "step" && app.step("order", send, options);
    const job = served(async () => {
      const done = await callback();
      await (order ? order(done.url) : runStep("order", () => send(done.url), options));
      return done.result();
    }, app);
    const task = await job.start();
    await post(await until(() => urls[0]), "first");
    await task.result(SOON);
    return { task, urls };
  }

  test.each(["step", "closure"] as const)(
    "deliver again after a rewind that keeps the effect of a %s",
    async (kind) => {
      const { task, urls } = await ordered(kind);
      for (const to of ["callback-1", "order-1", "callback-1.wait"]) {
        await rewind(task.id, to);
        if (kind === "closure" && to !== "callback-1.wait") {
          await expect(task.result(SOON)).rejects.toThrow("A closure has no stored request");
          await rig.client.answer({ task: task.id, step: "order-1" }, "keep");
        }
        expect(await task.result(SOON)).toBe("first");
      }
      expect(urls).toHaveLength(1);
    },
  );

  test.each(["0", "callback-1"])("complete a fork from %s", async (from) => {
    const job = served(async () => {
      const done = await callback();
      await publish("url", done.url);
      return done.result();
    });
    const task = await job.start();
    await rig.suspended(task.id, "callback-1.wait");
    const fork = rig.client.task(await rig.client.fork(task.id, { from }));
    for (const it of [fork, task]) {
      expect(await post(await it.waitPublished("url", SOON), it.id)).toBe(200);
      expect(await it.result(SOON)).toBe(it.id);
    }
  });
});

test("both survive a kill and a deployment that rewords a status, as `check` predicts", async () => {
  const program = fileURLToPath(new URL("programs/render-worker.mjs", import.meta.url));
  const env = { PATH: process.env.PATH, STANDFAST_DATA: rig.data };
  const deploy = (status: string) => {
    const worker = spawn(process.execPath, [program, status], { env, stdio: "ignore" });
    onTestFinished(() => void worker.kill());
    return worker;
  };
  const check = (...args: string[]) =>
    promisify(execFile)(BINARY, ["check", "--", process.execPath, program, ...args], { env });
  const old = deploy("old");
  await rig.online("render");
  const task = await actingFor({ tenant: "a", user: "u" }, () =>
    rig.client.startFunction("render", { card: "4242 4242" }),
  );
  await rig.suspended(task.id, "callback-1.wait");
  old.kill("SIGKILL");
  await once(old, "exit");
  await check("new");
  await expect(check("new", "renamed")).rejects.toMatchObject({ code: 2 });
  expect(await post((await task.published()).url, "video")).toBe(200);
  deploy("new");
  expect(await rig.result(task)).toBe("video");
  expect(await task.published()).toMatchObject({ "a.u": true, status: "old", last: "new" });
});
