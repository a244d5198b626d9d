// A call can add to the terms of its definition, and every options object rejects unknown names.

import { expect, test } from "vitest";
import { callOptions } from "../src/floor.js";
import { App, Client, runStep, type StartOptions, Worker } from "../src/index.js";
import { localServer, runHandler, runTask } from "../src/testing.js";

const approval = { by: ["group:finance", "user:ana"], quorum: 2, expires: "1h", owner: false };
const DEFINED: StartOptions = {
  approval,
  approvers: "group:finance",
  concurrency: { key: "bank", max: 2 },
  rate: { limit: 10, per: "minute" },
  lease: { tools: ["crm.*"], effects: ["idempotent"], limits: { usd: { limit: 2, ask: 1 } } },
};

test.each<[string, StartOptions]>([
  ["approval", { approval: false }],
  ["approval.if", { approval: { if: "false" } }],
  ["approval.by", { approval: { by: "user:eve" } }],
  ["approval.quorum", { approval: { quorum: 1 } }],
  ["approval.expires", { approval: { expires: "2h" } }],
  ["approval.owner", { approval: { owner: true } }],
  ["approval.unattended", { approval: { unattended: true } }],
  ["effect", { effect: "idempotent" }],
  ["approvers", { approvers: ["group:finance", "user:eve"] }],
  ["concurrency", { concurrency: 3 }],
  ["concurrency", { concurrency: { key: "other", max: 1 } }],
  ["rate", { rate: { limit: 11, per: "minute" } }],
  ["rate", { rate: { limit: 10, per: "second" } }],
  ["lease.tools", { lease: { tools: ["*"] } }],
  ["lease.effects", { lease: { effects: ["irreversible"] } }],
  ["lease.limits.usd", { lease: { limits: { usd: 3 } } }],
  ["lease.limits.usd", { lease: { limits: { usd: { ask: 2 } } } }],
])("a call cannot weaken `%s` with %j", (term, given) => {
  expect(() => callOptions("pay", DEFINED, given)).toThrow(`\`${term}\` would weaken`);
});

test.each<[string, object]>([
  ["approval", { approval: Boolean }],
  ["approval", { approval: "cents > 500" }],
  ["approval.if", { approval: { if: Boolean } }],
  ["approval.by.0", { approval: { by: [String] } }],
  ["concurrency.key", { concurrency: { key: String, max: 1 } }],
])("`%s` is refused unless the server can evaluate it", async (term, options) => {
  const app = new App();
  expect(() => app.step("pay", () => 1, options)).toThrow(`${term}: `);
  expect(() => app.task("order", () => 1, options)).toThrow(`${term}: `);
  const step = app.step("other", () => 1);
  const caller = app.task("caller", () => step(undefined, options));
  await expect(runTask(caller, {})).rejects.toThrow(`${term}: `);
});

test.each<[StartOptions, object]>([
  [{ approval: true }, { approval }],
  [{ approval: { expires: "5m" } }, { approval: { ...approval, expires: "5m" } }],
  [{ approval: { by: "ana", quorum: 3 } }, { approval: { ...approval, by: "ana", quorum: 3 } }],
  [{ concurrency: 1 }, { concurrency: { key: "bank", max: 1 } }],
  [{ rate: { limit: 5, per: "1m" } }, { rate: { limit: 5, per: "1m" } }],
  [
    { lease: { tools: ["crm.read"], limits: { usd: 1.5 } } },
    { lease: { ...DEFINED.lease, tools: ["crm.read"], limits: { usd: { limit: 1.5, ask: 1 } } } },
  ],
])("%j keeps the other terms", (given, changed) => {
  expect(callOptions("pay", DEFINED, given)).toEqual({ ...DEFINED, ...changed });
});

test("a call asks if its own condition or that of the definition holds", () => {
  const asks = (given: StartOptions) =>
    callOptions("pay", { approval: { if: "a" } }, given).approval;
  expect(asks({ approval: { if: "b" } })).toEqual({ if: "(a) || (b)" });
  expect(asks({ approval: true })).toEqual({});
  expect(callOptions("pay", {}, { approval: false })).toEqual({ approval: false });
});

test("every way to call a definition keeps its floor", async () => {
  const app = new App();
  const [body, waiver] = [() => {}, { approval: false }];
  const pay = app.step("pay", body, { approval: true });
  const job = app.task("job", body, { approval: true });
  const chat = app.conversation("chat", body, { approval: true });
  const inTask = (code: () => unknown) => runTask(new App().task("caller", code));
  for (const start of [
    () => job.start(undefined, waiver),
    () => job.startOrSignal("key", "go", null, waiver),
    () => app.client.start(pay, {}, waiver),
    () => app.client.start(job as never, {}, waiver),
    () => chat.options(waiver),
    () => inTask(() => pay({}, waiver)),
    () => inTask(() => job(undefined, waiver)),
    () => inTask(() => job.start(undefined, waiver).id),
  ]) {
    await expect(Promise.try<unknown, []>(start)).rejects.toThrow('approval: { if: "args.cents');
  }
});

const app = new App();
const body = () => {};
const [step, task] = [app.step("step", body), app.task("job", body)];
const chat = app.conversation("chat", body, {});

test.each<[string, string, (options: never) => unknown]>([
  ["queues", "queue", (it) => new App(it)],
  ["patience_ms", "patienceMs", (it) => new Client(it)],
  ["queue", "queues", (it) => new Worker(it)],
  ["concurency", "concurrency", (it) => app.run(it)],
  ["signals", "signal", (it) => app.serve(it)],
  ["signals", "signal", (it) => app.worker().serve(it)],
  ["function", "functions", (it) => new Worker({ cache: it })],
  ["aproval", "approval", (it) => app.step("a", body, it)],
  ["effects", "effect", (it) => app.method("a", it)],
  ["retries", "retry", (it) => step({}, it)],
  ["timeoutMs", "timeout", (it) => runStep("a", body, it)],
  ["singelton", "singleton", (it) => app.task("a", body, it)],
  ["label", "labels", (it) => task.start(undefined, it)],
  ["expire", "expires", (it) => app.conversation("a", body, it)],
  ["on_failure", "onFailure", (it) => chat.options(it)],
  ["keys", "key", (it) => app.client.signal("go", it)],
  ["attempts", "attempt", (it) => app.client.logs("t", "main", it)],
  ["receipt", "receipts", (it) => runHandler(body, {}, it)],
  ["app", "apps", (it) => localServer(it)],
])("the option %s is taken for %s (%#)", async (given, meant, use) => {
  await expect(Promise.try(use, { [given]: 1 } as never)).rejects.toThrow(
    `unknown option "${given}"; did you mean "${meant}"?`,
  );
});
