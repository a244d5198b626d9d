// A chain of continuations is one job, for handles and in the test kit.

import { existsSync, writeFileSync } from "node:fs";
import { expect, test } from "vitest";
import {
  App,
  Client,
  continueAsNew,
  runStep,
  type StreamEvent,
  sleep,
  waitForSignal,
} from "../src/index.js";
import { runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { ReverseProxy, until } from "./rig.js";

const rig = new FunctionRig();

/** Starts a chain whose last generation waits for the signal `end`. */
async function startChain(name: string, length: number, options = {}) {
  const app = rig.app();
  const ids: string[] = [];
  const job = app.task(
    name,
    async ({ n }: { n: number }, { id }) => {
      ids[n - 1] = id;
      await runStep("say", (attempt) => attempt.emit(n));
      return n < length ? continueAsNew({ n: n + 1 }) : waitForSignal("end");
    },
    { goal: "defined", deadline: "1h" },
  );
  rig.serve(app);
  const task = await job.start({ n: 1 }, options);
  await until(() => ids.length === length);
  await rig.suspended(ids.at(-1) as string, "signal.end-1");
  return { task, ids };
}

async function summary(events: AsyncIterable<StreamEvent>): Promise<unknown[]> {
  const seen: unknown[] = [];
  for await (const event of events) seen.push(event.type === "chunk" ? event.data : event.type);
  return seen;
}

test("a handle reaches the end of a long chain in a few requests", async () => {
  const { task, ids } = await startChain("long", 103);
  const proxy = await new ReverseProxy().start(rig.server.url);
  const handle = new Client({ url: proxy.url }).task(task.id);
  expect(await handle.status()).toMatchObject({ id: ids[102], lineage: { generation: 103 } });
  await handle.pause();
  await handle.resume();
  await handle.signal("end", "done");
  expect(await handle.result()).toBe("done");
  expect((await handle.wait()).id).toBe(ids[102]);
  expect(await summary(handle.stream())).toEqual([1, "gap", 103, "end"]);
  expect(proxy.paths.length).toBeLessThan(30);
});

test("a handle outlives the generations that have expired", async () => {
  const { task, ids } = await startChain("expiring", 4, { retention: "1s" });
  for (const id of ids.slice(1, 3)) {
    await until(() =>
      rig.client.get(id).then(
        () => false,
        (error) => error.status === 404,
      ),
    );
  }
  const events = task.stream();
  const seen = [await events.next(), await events.next(), await events.next()];
  expect(seen.map(({ value }) => value)).toMatchObject([{ data: 1 }, { type: "gap" }, { data: 4 }]);
  expect((await task.status()).id).toBe(ids[3]);
  await expect(task.effects()).rejects.toThrow(`include those of ${ids[2]}`);
  await expect(task.effects({ missingOk: true })).resolves.toBeInstanceOf(Array);
  await task.signal("end", 7);
  expect(await task.result()).toBe(7);
  expect(await summary(events)).toEqual(["end"]);
});

test("a continuation keeps the options of its start, not of its definition", async () => {
  const { task } = await startChain("owned", 2, { goal: "given", deadline: "100h" });
  const { goal, deadline, lineage } = await task.status();
  expect([goal, lineage?.generation]).toEqual(["given", 2]);
  expect(Date.parse(deadline ?? "") - Date.now()).toBeGreaterThan(99 * 3_600_000);
});

test("an answer applies only to the hold that was seen, and events cross generations", async () => {
  const app = rig.app();
  const pay = app.step("pay", (_, attempt) => attempt.log("paid"), { approval: true });
  const job = app.task("asking", async ({ isLast }: { isLast?: boolean }) => {
    await pay();
    return isLast ?? continueAsNew({ isLast: true });
  });
  rig.serve(app);
  const task = await job.start({});
  const heldIn = (isFirst: boolean) =>
    until(async () => (await task.holds()).find((it) => (it.task === task.id) === isFirst));
  const first = await heldIn(true);
  const events = task.events();
  const tasks = new Set([(await events.next()).value.task]);
  await task.answer(first, "approve");
  const second = await heldIn(false);
  await expect(task.answer(first, "approve")).rejects.toMatchObject({ status: 409 });
  await task.answer(second, "approve");
  for await (const event of events) tasks.add(event.task);
  expect([...tasks]).toEqual([first.task, second.task]);
  expect(await task.logs("pay-1")).toContain("paid");
});

test("a retry that was meant for an earlier hold is refused", async () => {
  const app = rig.app();
  const job = app.task("failing", () =>
    runStep("call", () => Promise.reject("down"), { retry: 1 }),
  );
  rig.serve(app);
  const task = await job.start();
  const seen = await rig.held(task.id);
  await rig.client.answer(seen, "retry");
  await until(async () => (await rig.held(task.id)).hold.digest !== seen.hold.digest);
  await expect(rig.client.answer(seen, "retry")).rejects.toMatchObject({ status: 409 });
});

test("commands reach a successor that is named only by a result", async () => {
  const app = rig.app();
  const next = app.task("next", () => waitForSignal("end"));
  const old = app.task("old", async () => ({ $continued_as: (await next.start()).id }));
  rig.serve(app);
  const task = await old.start();
  await until(async () => (await task.status()).id !== task.id);
  await task.cancel({ mode: "undo" });
  expect(await task.wait()).toMatchObject({ kind: "next", state: "cancelled" });
});

test("a detached task competes for its singleton key", async () => {
  const app = rig.app();
  const sync = app.task("sync", () => waitForSignal("end"));
  const twice = app.task("twice", async () => {
    const start = () => sync.start(undefined, { singleton: { key: "a", mode: "join" } });
    const [one, other] = [await start(), await start()];
    return one.id === other.id;
  });
  rig.serve(app);
  expect(await rig.result(twice.start())).toBe(true);
});

test("the kit keeps the deadline and the workspace across generations", async () => {
  const app = new App();
  const found: boolean[] = [];
  const touch = app.step(
    "touch",
    (_, { workspace }) => {
      found.push(existsSync(`${workspace}/file`));
      writeFileSync(`${workspace}/file`, "");
    },
    { workspace: true },
  );
  const job = app.task(
    "daily",
    async () => {
      await touch({});
      await sleep("1d");
      return continueAsNew();
    },
    { deadline: "60h" },
  );
  await expect(runTask(job)).rejects.toThrow("its deadline has passed");
  expect(found).toEqual([false, true, true]);
});

test("in the kit, a continuation can only narrow the lease", async () => {
  const spentWith = async (usd: number) => {
    const app = new App();
    let spent = 0;
    const think = app.step("think", () => ++spent, { cost: { estimate: { usd: 1 } } });
    const job = app.task(
      "spender",
      () => think({}).then(() => continueAsNew({}, { lease: { limits: { usd } } })),
      { lease: { limits: { usd: 3 } } },
    );
    await expect(runTask(job)).rejects.toThrow("its lease allows");
    return spent;
  };
  expect([await spentWith(2), await spentWith(9)]).toEqual([2, 3]);
});

test("a caller's lease keeps the definition's approvals and thresholds", async () => {
  const app = rig.app();
  const job = app.task("unserved", () => 1, {
    lease: { approve: ["irreversible"], limits: { usd: { ask: 1, limit: 2 } } },
  });
  const task = await job.start(undefined, { lease: { approve: [], limits: { usd: 1.5 } } });
  expect((await rig.client.lease(task.id)).limits).toMatchObject([
    { ask_micros: 1_000_000, limit_micros: 1_500_000 },
  ]);
  const pay = app.step("pay", () => 1, { effect: "irreversible" });
  const child = app.task("guarded", () => pay(), { lease: { approve: ["irreversible"] } });
  const parent = app.task("parent", () => child(undefined, { lease: { approve: [] } }));
  await expect(runTask(parent)).rejects.toThrow("would wait forever");
});

test("a handle lists the effects of all generations", async () => {
  const app = rig.app();
  const pay = app.step("pay_page", async ({ n }: { n: number }) => n, { effect: "irreversible" });
  const job = app.task("paying", async ({ n }: { n: number }): Promise<number> => {
    await pay({ n });
    return n < 3 ? continueAsNew({ n: n + 1 }) : n;
  });
  rig.serve(app);
  const task = await job.start({ n: 1 });
  await task.result();
  const effects = await task.effects();
  expect(effects.map(({ receipt }) => receipt?.value)).toEqual([1, 2, 3]);
  expect(effects.at(-1)?.task).toBe((await task.status()).id);
  expect(await task.effects({ generations: 1 })).toMatchObject([{ receipt: { value: 3 } }]);
});
