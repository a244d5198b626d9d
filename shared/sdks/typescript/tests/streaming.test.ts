// Steps emit chunks and clients read them, against a real server.

import { expect, test } from "vitest";
import { Client, continueAsNew, runStep, type StreamEvent } from "../src/index.js";
import { runHandler } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { gate, ReverseProxy, until } from "./rig.js";

const rig = new FunctionRig();

async function summary(events: AsyncIterable<StreamEvent>): Promise<unknown[]> {
  const all = [];
  for await (const event of events) all.push(event.type === "chunk" ? event.data : event.type);
  return all;
}

test("chunks arrive while the step runs, and a reader resumes or reconnects", async () => {
  const release = gate();
  const values = [{ text: "é\n\ndata: 😀\u2028" }, null, 2n ** 63n];
  await rig.work({
    async talk(_, attempt) {
      attempt.emit("first");
      await release.opened;
      for (const value of values) attempt.emit(value);
    },
  });
  const proxy = await new ReverseProxy().start(rig.server.url);
  const task = await new Client({ url: proxy.url }).start("talk");
  const events = task.stream();
  const first = (await events.next()).value as StreamEvent;
  expect(first).toEqual({ id: first.id, type: "chunk", step: "main", attempt: 1, data: "first" });
  proxy.cut();
  release.open();
  expect(await summary(events)).toEqual([...values, "end"]);
  expect(await summary(task.stream({ after: first.id }))).toEqual([...values, "end"]);
});

test("a retry is marked, and a handle follows continueAsNew", async () => {
  const app = rig.app();
  const chat = app.task("chat", async ({ turn }: { turn: number }) => {
    const retry = { max_attempts: 2, backoff: "1ms" };
    await runStep(
      "model",
      (attempt) => {
        attempt.emit(`${turn}.${attempt.number}`);
        if (turn === 1 && attempt.number === 1) throw new Error("reset");
      },
      { retry },
    );
    if (turn === 1) await continueAsNew({ turn: 2 });
  });
  rig.serve(app);
  const events = chat.start({ turn: 1 }).stream();
  expect(await summary(events)).toEqual(["1.1", "retry", "1.2", "2.1", "end"]);
});

test("bursts are split, and a lost response repeats nothing", async () => {
  const release = gate();
  const values = [...Array(2500).keys(), "x".repeat((255 << 10) - 2), "y".repeat(200_000)];
  const proxy = await new ReverseProxy().start(rig.server.url);
  await rig.work(
    {
      async burst(_, attempt) {
        await release.opened;
        for (const value of values) attempt.emit(value);
      },
    },
    { url: proxy.url },
  );
  const task = await rig.client.start("burst");
  proxy.loseResponse = `/v1/claims/${task.id}/main/chunks`;
  release.open();
  expect(await summary(task.stream())).toEqual([...values, "end"]);
  expect(proxy.loseResponse).toBeUndefined();
});

test("a step that outruns its connection leaves a gap and keeps the newest chunks", async () => {
  await rig.work({
    flood(_, attempt) {
      for (let number = 0; number < 40; number++) attempt.emit([number, "x".repeat(250_000)]);
    },
  });
  const task = await rig.client.start("flood");
  await rig.result(task);
  const [gap, ...rest] = await summary(task.stream());
  const numbers = rest.slice(0, -1).map((chunk) => (chunk as number[])[0]);
  expect(gap).toBe("gap");
  expect(numbers).toEqual([...Array(40).keys()].slice(-numbers.length));
});

test("leaving or aborting a stream closes its connection, and a cancellation ends it", async () => {
  await rig.work({
    hang(_, attempt) {
      attempt.emit(1);
      return new Promise((resolve) => attempt.signal.addEventListener("abort", () => resolve(0)));
    },
  });
  const proxy = await new ReverseProxy().start(rig.server.url);
  const task = await new Client({ url: proxy.url }).start("hang");
  for await (const _ of task.stream()) break;
  const aborting = new AbortController();
  const events = task.stream({ signal: aborting.signal });
  await events.next();
  const next = events.next();
  aborting.abort(new Error("enough"));
  await expect(next).rejects.toThrow("enough");
  await until(() => proxy.openRequests === 0);
  const rest = summary(task.stream());
  await task.cancel();
  expect(await rest).toEqual([1, "end"]);
});

test("bad chunks and arguments are errors", async () => {
  const emit = (value: unknown) => runHandler((_, attempt) => attempt.emit(value));
  expect((await emit(new Set([1]))).chunks).toEqual([[1]]);
  await expect(emit("é".repeat(140_000))).rejects.toThrow("at most 255 KiB");
  await expect(emit({ score: NaN })).rejects.toThrow("chunk.score");
  const missing = rig.client.task("t00-0000000000000");
  await expect(missing.stream().next()).rejects.toMatchObject({ type: "not_found" });
  await expect(missing.stream({ after: -1 }).next()).rejects.toThrow("after: expected");
});
