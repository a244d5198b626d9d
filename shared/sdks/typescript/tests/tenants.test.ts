// Tenants, end users, scoped tokens and approval links.

import { expect, onTestFinished, test } from "vitest";
import {
  App,
  actingFor,
  Client,
  continueAsNew,
  currentTenant,
  currentUser,
  sleep,
  Worker,
  waitForSignal,
} from "../src/index.js";
import { replay, runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { collect, ReverseProxy } from "./rig.js";

const rig = new FunctionRig();
const inTenant = <T>(tenant: string | number, body: () => T) => actingFor({ tenant }, body);
const who = () => `${currentTenant()}/${currentUser()}`;

test.each([undefined, null, "", " acme", "a,b", NaN, {}])("%j is not an ID", (id) => {
  for (const options of [{ tenant: id }, { tenant: "a", user: id }, { user: "u", groups: [id] }]) {
    expect(() => actingFor(options as never, who)).toThrow(TypeError);
    expect(() => new Client(options as never)).toThrow(TypeError);
  }
});

test("nesting adds a user to a tenant, but never carries it to another", async () => {
  expect(() => actingFor({}, who)).toThrow("a tenant or user");
  expect(() => inTenant("a", async function* () {})).toThrow("a generator");
  expect(inTenant(0, () => actingFor({ user: 17n }, who))).toBe("0/17");
  expect(actingFor({ tenant: "a", user: "u" }, () => inTenant("b", who))).toBe("b/undefined");
  const client = new Client({ url: rig.server.url, tenant: "a" });
  await expect(inTenant("b", () => client.report())).rejects.toThrow("belongs to the tenant a");
});

test("concurrent starts and results are batched within each tenant", async () => {
  const effect = { name: "e", class: "irreversible", request: 1, send: who } as const;
  const worker = await Worker.local(rig.data);
  worker.handler("who", async (_, attempt) => [who(), await attempt.effect(effect)]);
  const running = actingFor({ tenant: "host", user: "host" }, () => worker.serve());
  onTestFinished(() => {
    worker.stop();
    return running;
  });
  await rig.online("who");
  const proxy = await new ReverseProxy().start(rig.server.url);
  const client = new Client({ url: proxy.url });
  const start = () => client.start("who", {}, { key: "same" });
  const tasks = await Promise.all([start(), ...[1, 2, 1, 2].map((it) => inTenant(it, start))]);
  expect(new Set(tasks.map(({ id }) => id)).size).toBe(3);
  const results = await inTenant(3, () => Promise.all(tasks.map((it) => it.result())));
  expect(results).toEqual([undefined, 1, 2, 1, 2].map((it) => Array(2).fill(`${it}/undefined`)));
  expect([proxy.count("/batch"), proxy.count("/results")]).toEqual([3, 3]);

  const id = tasks[1]?.id as string;
  const waits = [1, 2].map((it) => inTenant(it, () => client.task(id).result()));
  expect(await Promise.allSettled(waits)).toMatchObject([
    { status: "fulfilled" },
    { reason: { status: 404 } },
  ]);
  expect(await collect(inTenant(1, () => client.list()))).toMatchObject([{ id, tenant: "1" }]);
  for (const method of ["events", "stream", "children", "effects", "followLogs"] as const) {
    const [own, other] = [1, 2].map((it) => inTenant(it, () => client[method](id)));
    await inTenant(2, () => collect(own as AsyncIterable<unknown>));
    await expect(inTenant(1, () => other?.next())).rejects.toMatchObject({ status: 404 });
  }
});

test("steps, children and continuations know their tenant and user", async () => {
  const app = rig.app();
  const local = app.step("local", who);
  const remote = app.step("remote", who, { queue: "other" });
  const child = app.task("child", who);
  const job = app.task("job", async ({ seen }: { seen?: string[] }): Promise<string[]> => {
    await sleep(1);
    if (seen) return [...seen, who()];
    return continueAsNew({ seen: [who(), await local(), await remote(), await child()] });
  });
  rig.serve(app);
  const acting = { tenant: "acme", user: 17 };
  const expected = Array(5).fill("acme/17");
  const task = await actingFor(acting, () => job.start({}));
  expect(await task.result()).toEqual(expected);
  const { output, journal } = await runTask(job, {}, acting);
  expect(output).toEqual(expected);
  expect(await replay(job, journal)).toMatchObject({ output });
  const recorded = await rig.client.journal((await task.status()).id);
  expect(await replay(job, recorded)).toMatchObject({ output });
});

test("a step's client acts in its tenant, and a task's code cannot leave it", async () => {
  const app = rig.app();
  const child = app.task("inner", who);
  const start = app.step("start", () =>
    Promise.all([child.start().result(), inTenant("b", () => child.start().result())]),
  );
  const outer = app.task("outer", () => inTenant("a", () => start()));
  const leaving = app.task("leaving", () => inTenant("b", () => child()));
  rig.serve(app);
  const task = actingFor({ tenant: "a", user: "u" }, () => outer.start());
  expect(await task.result()).toEqual(["a/undefined", "b/undefined"]);
  await expect(inTenant("a", () => leaving.start()).result()).rejects.toThrow(
    "cannot change the tenant",
  );
});

test("the worker and schedules of a tenant's app send no tenant", async () => {
  const app = new App({ url: rig.server.url, tenant: "own", user: "u" });
  const task = app.task("yearly", who, { cron: "0 0 1 1 *" });
  rig.serve(app);
  expect(await task.start().result()).toBe("own/u");
});

test("one conversation object serves all tenants, and its tokens keep its options", async () => {
  const app = inTenant("importer", () => rig.app());
  const chat = app.conversation("chat", (all: string[], text: string) => all.push(text) && who());
  rig.serve(app);
  const turns = ["a", "b"].map((it) => inTenant(it, () => chat.send("k", it, { id: 1 })));
  expect(await Promise.all(turns.map((it) => it.result()))).toEqual(["a/undefined", "b/undefined"]);
  await inTenant("b", () => turns[0]?.edit("edited"));
  await turns[0]?.result();
  expect(await inTenant("a", () => chat.state("k"))).toEqual(["edited"]);
  expect(await chat.state("k")).toEqual([]);

  const labels = { via: "web" };
  const token = await inTenant("b", () =>
    chat.options({ labels }).token("k", { can: ["send"], user: 7, expires: 60_000 }),
  );
  await rig.scoped(token, "/messages", { message: "hi" });
  await collect(
    inTenant("b", () => chat.stream("k", { fromTurn: 2 })),
    (it) => it.type === "end",
  );
  const [latest] = await collect(inTenant("b", () => rig.client.list({ kind: "chat" })));
  expect(latest).toMatchObject({ labels });
  expect(await rig.client.task(latest?.id as string).result()).toBe("b/7");
});

test("a token sends a signal, and a link approves in its user's name", async () => {
  const app = rig.app();
  const refund = app.step("refund", () => "refunded", { approval: { by: "user:17" } });
  const complaint = app.task("complaint", () => waitForSignal("go").then(() => refund()));
  rig.serve(app);
  const task = await inTenant("acme", () => complaint.start());
  await expect(task.approvalLink({ user: 17 })).rejects.toThrow("no open request");
  await expect(task.token({ tenant: "b" } as never)).rejects.toThrow("unknown option");
  const sender = await task.token({ can: ["send"], signals: ["go"] });
  await rig.scoped(sender, "/messages", { signal: "go", message: 1 });
  await rig.suspended(task.id, "refund-1");
  await expect(task.approvalLink({ step: "refund-1", user: 18 })).rejects.toMatchObject({
    status: 403,
  });
  const token = new URL(await task.approvalLink({ user: 17 })).hash.slice(1);
  const { requests } = (await (await rig.scoped(token, "")).json()) as {
    requests: { id: string }[];
  };
  await rig.scoped(token, "/answers", { request: requests[0]?.id, answer: "approve" });
  expect(await task.result()).toBe("refunded");
  expect(JSON.stringify(await collect(task.events()))).toContain("user:17 via");
});

test("a task waits for its tenant's budget", async () => {
  const app = rig.app();
  const spend = app.step("spend", () => "spent", {
    cost: { usd: 2 },
    concurrency: { max: 1, shared: true },
    rate: { limit: 9, per: "1s", shared: true },
  });
  const job = app.task("spending", () => spend());
  rig.serve(app);
  await rig.client.setTenantBudget(42, { usd: 1 }, { per: "day" });
  const task = await inTenant(42, () => job.start());
  await rig.suspended(task.id, "spend-1");
  await rig.client.setTenantBudget(42, { usd: 5 });
  expect(await task.result()).toBe((await runTask(job)).output);
  expect(await inTenant(42, () => rig.client.tenantBudget(42))).toMatchObject({
    per: "month",
    limits: [{ spent_micros: 2e6 }],
  });
});
