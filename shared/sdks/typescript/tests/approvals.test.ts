// An approval covers stored data, the step runs from that data, and no guard can be skipped.

import { randomUUID } from "node:crypto";
import { describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { durableFetch } from "../src/fetch.js";
import { App, call, directly, runStep, type Schema } from "../src/index.js";
import { runTask } from "../src/testing.js";
import { declareDefaults } from "../src/values/defaults.js";
import { FunctionRig } from "./function-rig.js";
import { collect, until } from "./rig.js";

const rig = new FunctionRig();
const APPROVED = { approval: true } as never;

function card(task: string, shows: string) {
  return until(async () => {
    const { question } = await rig.held(task);
    return JSON.stringify(question?.asked).includes(shows) ? question : undefined;
  });
}

describe("code that reads more than stored data cannot be approved", () => {
  const pay = vi.fn(async () => {});
  const method = new App().method("pay", APPROVED)(pay);
  test.each<[string, () => unknown]>([
    ["a closure", () => runStep("pay", pay, APPROVED)],
    ["a closure that asks only sometimes", () => runStep("pay", pay, { approval: false } as never)],
    ["a method", () => method.call({ cents: 10 })],
    ["a step that the task defines", () => new App().step("pay", pay, APPROVED)()],
    ["such a step, by its call", () => new App().step("pay", pay)({}, APPROVED)],
  ])("%s", async (_, body) => {
    const run = runTask(new App().task("job", body), undefined, { approvals: {} });
    await expect(run).rejects.toThrow('app.step("pay", ({ cents }) => …, { approval: true })');
    expect(pay).not.toHaveBeenCalled();
  });

  test("a model call", () => {
    expect(() => durableFetch(APPROVED)).toThrow("ask the model inside a named step");
  });

  test("a closure whose lease asks", async () => {
    const app = rig.app();
    const job = app.task("leased", () => runStep("pay", pay, { effect: "irreversible" }));
    const leased = new App().task("job", job.contract?.body as () => unknown, {
      lease: { approve: ["irreversible"] },
    });
    await expect(runTask(leased)).rejects.toThrow("it is a closure");
    rig.serve(app);
    const task = job.start(undefined, { lease: { approve: ["irreversible"] } });
    await expect(task.result()).rejects.toThrow("it is a closure");
    expect(pay).not.toHaveBeenCalled();
  });
});

test("a closure with an effect stores nothing that it captures", async () => {
  const app = rig.app();
  const job = app.task("capturing", () => {
    const key = ["hunter", 2].join("");
    return runStep("send", () => key.length, { effect: "irreversible" });
  });
  rig.serve(app);
  const task = await job.start();
  expect(await rig.result(task)).toBe(7);
  const stored = [rig.client.effects(task.id), rig.client.events(task.id)];
  const items = await Promise.all(stored.map((it) => collect<unknown>(it)));
  expect(JSON.stringify(items)).not.toContain("hunter2");
});

describe("defaults", () => {
  test("are those of the schema that do not vary", () => {
    const input = z.object({
      cents: z.number().default(10),
      at: z.number().default(Date.now),
      lines: z.array(z.object({ count: z.number().default(1) })),
      shops: z.record(z.string(), z.object({ tip: z.number().default(2) })),
      fee: z.string().transform(Number).default(3),
      note: z.string().optional(),
    });
    expect(declareDefaults(input)).toEqual({
      defaults: { cents: 10, "lines.count": 1, "shops.*.tip": 2, fee: 3 },
    });
  });

  test("a changed one asks again", async () => {
    const paid: number[] = [];
    const deploy = (cents: number) => {
      const app = rig.app();
      const input = z.object({ cents: z.number().default(cents) });
      const pay = app.step("pay", (it) => paid.push(it.cents), { input, approval: true });
      return { job: app.task("defaulted", () => pay({})), stop: rig.serve(app) };
    };
    const { job, stop } = deploy(101010);
    const task = await job.start();
    const first = await card(task.id, "101010");
    await stop();
    await rig.client.answer(first, "approve");
    deploy(909090);
    const second = await card(task.id, "909090");
    expect(paid).toEqual([]);
    await rig.client.answer(second, "approve");
    await rig.result(task);
    expect(paid).toEqual([909090]);
  });

  const validate = (value: unknown) => ({ value: { cents: 10, ...(value as object) } });
  const nested = z.object({ cents: z.string().transform(Number).default(3) });
  test.each<[string, Schema]>([
    ["varies", z.object({ cents: z.string().default(randomUUID) })],
    ["is not in the JSON Schema", z.object({ fee: nested })],
    [
      "a transformation adds",
      z.object({ cents: z.any().optional() }).transform(() => ({ cents: 1 })),
    ],
    ["has no JSON Schema", { "~standard": { version: 1, vendor: "own", validate } }],
  ])("one that %s does not run", async (_, input) => {
    const [app, paid] = [new App(), vi.fn()];
    const pay = app.step("pay", paid, { input, approval: true });
    const job = app.task("job", () => pay({ fee: {} }));
    const run = runTask(job, undefined, { approvals: { pay: "approve" } });
    await expect(run).rejects.toThrow(/has not seen the value .* pay\.input(\.fee)?\.cents/);
    expect(paid).not.toHaveBeenCalled();
  });

  test("converted and computed fields run", async () => {
    const app = new App();
    const input = z
      .object({ cents: z.number().default(2).transform(String), at: z.date().default(new Date(0)) })
      .transform((it) => ({ ...it, label: `${it.cents} cents` }));
    const shaped = z
      .object({ cents: z.number().default(2) })
      .transform((it) => ({ ...it, fee: 1 }));
    const steps = [input.in, shaped].map((schema: Schema, index) =>
      app.step(`pay${index}`, (it) => it, { input: schema, approval: true }),
    );
    const job = app.task("job", () => Promise.all(steps.map((step) => step({}))));
    const run = await runTask(job, undefined, { approvals: { pay0: "approve", pay1: "approve" } });
    expect(run.output).toEqual([
      { cents: "2", at: new Date(0) },
      { cents: 2, fee: 1 },
    ]);
  });

  test.each(["step", "task"] as const)("a %s's does not run once it has changed", async (kind) => {
    const [app, prices, paid] = [rig.app(), { cents: 101010 }, vi.fn()];
    const input = z.object({ cents: z.number().default(() => prices.cents) });
    const options = { input, approval: true };
    const pay = app.step(`stale-${kind}`, paid, options);
    const job =
      kind === "step" ? app.task("stale", () => pay({})) : app.task("staler", paid, options);
    rig.serve(app);
    await rig.online(job.name);
    const task = await job.start({});
    const question = await card(task.id, "101010");
    prices.cents = 909090;
    await rig.client.answer(question, "approve");
    await expect(task.result()).rejects.toThrow("has not seen the value");
    expect(paid).not.toHaveBeenCalled();
  });
});

test("an approver's changes must match the step's schema", async () => {
  const app = rig.app();
  const input = z.strictObject({ cents: z.int().positive(), at: z.date() });
  const pay = app.step("typed", (it) => [it.cents, it.at.getTime()], { input, approval: true });
  const job = app.task("modified", () => pay({ cents: 10, at: new Date(5) }));
  rig.serve(app);
  const task = await job.start();
  const question = await card(task.id, "cents");
  const shown = question.asked.input as object;
  const modify = (input: unknown) => rig.client.answer(question, "modify", { input } as never);
  for (const wrong of [800, { ...shown, cents: "twenty" }, { ...shown, cents: -1 }]) {
    await expect(modify(wrong)).rejects.toMatchObject({ status: 422 });
  }
  await modify({ ...shown, cents: 20 });
  expect(await rig.result(task)).toEqual([20, 5]);
});

test("an approved step that fails is not sent again", async () => {
  const [app, paid] = [rig.app(), vi.fn(() => Promise.reject(new Error("no reply")))];
  const pay = app.step("unanswered", paid, { approval: true, retry: { backoff: "1ms" } });
  const job = app.task("once", () => pay());
  const simulated = runTask(job, undefined, { approvals: { unanswered: "approve" } });
  await expect(simulated).rejects.toThrow("(uncertain_effect)");
  rig.serve(app);
  const task = await job.start();
  await rig.answer(task.id, "unanswered-1", "approve");
  await until(async () => (await task.status()).state === "blocked");
  expect(paid).toHaveBeenCalledTimes(2); // Once in each run.
});

test("a condition in the definition decides, unless a call asks anyway", async () => {
  const app = rig.app();
  const approval = { if: "args.cents > 500" };
  const pay = app.step("large", ({ cents }: { cents: number }) => cents, { approval });
  const job = app.task("conditional", async () => [
    await pay({ cents: 1 }),
    await pay({ cents: 2 }, { approval: { expires: "1h" } }),
    await pay({ cents: 3 }, { approval: true }),
    await call("large", { cents: 900 }, { approval: false }),
  ]);
  rig.serve(app);
  const task = await job.start();
  for (const step of ["large-3", "large-4"]) await rig.answer(task.id, step, "approve");
  expect(await rig.result(task)).toEqual([1, 2, 3, 900]);
});

describe("outside a task", () => {
  const GUARDS = [
    { approval: true },
    { approval: { if: "false" } },
    { effect: "idempotent" },
    { concurrency: 1 },
    { rate: { limit: 1, per: "second" } },
  ] as const;

  test.each(GUARDS)("a step with %j throws", async (guard) => {
    const [app, paid] = [new App(), vi.fn(() => "paid")];
    const [pay, plain] = [app.step("pay", paid, guard), app.step("plain", paid)];
    const refusal = /task\.start\(…\).*\.function\(…\)/;
    await expect(pay()).rejects.toThrow(refusal);
    await expect(directly(() => pay())).rejects.toThrow(refusal);
    await expect(plain({}, guard)).rejects.toThrow(refusal);
    await expect(app.task("job", () => pay()).function()).rejects.toThrow(refusal);
    await expect(app.step("outer", () => pay())()).rejects.toThrow("steps cannot make durable");
    expect(paid).not.toHaveBeenCalled();
    expect([await pay.function(), await plain()]).toEqual(["paid", "paid"]);
  });

  test("a closure or method with an effect throws", async () => {
    const send = vi.fn(async () => {});
    const method = new App().method("send", { effect: "irreversible" })(send);
    await expect(runStep("send", send, { effect: "irreversible" })).rejects.toThrow("start(…)");
    await expect(method()).rejects.toThrow("start(…)");
    expect(send).not.toHaveBeenCalled();
  });

  test("a task throws", async () => {
    const job = new App().task("support", ({ n }: { n: number }) => n);
    await expect(job({ n: 1 })).rejects.toThrow(/support\.start\(…\).*support\.function\(…\)/);
    expect(await job.function({ n: 1 })).toBe(1);
  });
});

test("neither a step nor `function` lets a task skip a guard", async () => {
  const [app, paid] = [new App(), vi.fn()];
  const pay = app.step("pay", paid, { approval: true });
  const bodies: [() => unknown, string][] = [
    [() => runStep("outer", () => pay()), "steps cannot make durable calls"],
    [() => runStep("outer", () => pay.function()), "would run unrecorded"],
    [() => pay.function(), "would run unrecorded"],
  ];
  for (const [index, [body, message]] of bodies.entries()) {
    await expect(runTask(app.task(`job${index}`, body))).rejects.toThrow(message);
  }
  expect(paid).not.toHaveBeenCalled();
});
