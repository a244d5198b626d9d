// Types, schemas and error data in durable functions, on a real server.

import { randomUUID } from "node:crypto";
import { setImmediate } from "node:timers/promises";
import { expect, expectTypeOf, test, vi } from "vitest";
import { z } from "zod";
import {
  ChildFailed,
  Permanent,
  propose,
  requestInput,
  runStep,
  StepFailed,
  sleep,
  type TaskBlocked,
  ValidationError,
  waitForSignal,
} from "../src/index.js";
import { replay } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { until } from "./rig.js";

const rig = new FunctionRig();
/** Makes a worker replay a function whenever it resumes. */
const REPLAYING = { cache: { functions: 0 } };
const RICH = { at: new Date(0), tags: new Set([1n]), byId: new Map([[7, Buffer.from("x")]]) };

const failureOf = (result: Promise<unknown>) =>
  result.then(
    () => expect.unreachable(),
    (error: TaskBlocked) => error,
  );

test("inputs and exact results keep their types through steps, children and replay", async () => {
  const app = rig.app();
  const exact = { output: "exact" } as const;
  const local = app.step("local", (input: typeof RICH) => input, exact);
  const remote = app.step("remote", (input: typeof RICH) => [input], { ...exact, queue: "far" });
  const child = app.task("child", (input: typeof RICH) => local(input), exact);
  const job = app.task(
    "rich",
    async (input: typeof RICH) => {
      const results = [await child(input), ...(await remote(input))];
      const nothing = await runStep("nothing", () => undefined, exact);
      await sleep(1);
      return { results, isUndefined: nothing === undefined };
    },
    exact,
  );
  rig.serve(app, REPLAYING);
  const output = await rig.result(job.start(RICH));
  expectTypeOf(output.results).toEqualTypeOf<(typeof RICH)[]>();
  expect(output).toEqual({ results: [RICH, RICH], isUndefined: true });
  expect(await rig.client.start(local, RICH).result()).toEqual(RICH);
  expect(await child.function(RICH)).toEqual(RICH);
});

test("a version 1 journal is replayed with plain arguments", async () => {
  const app = rig.app();
  const save = app.step("save", (_: object) => 1);
  const child = app.task("saved", (_: object) => 2);
  const job = app.task("old", async ({ isPlain }: { isPlain: boolean }) => {
    const at = isPlain ? new Date(0).toJSON() : new Date(0);
    return (await save({ at })) + (await child({ at }));
  });
  rig.serve(app);
  const task = await job.start({ isPlain: true });
  await rig.result(task);
  const journal = { ...(await rig.client.journal(task.id)), input: { isPlain: false } };
  expect(await replay(job, { ...journal, runtime: 1 })).toMatchObject({ output: 3 });
  await expect(replay(job, journal)).rejects.toThrow(/save-1/);
});

test("schemas type and transform each value once, and generated defaults survive replay", async () => {
  const app = rig.app();
  const doubled = z.number().transform((n) => String(2 * n));
  const keys: string[] = [];
  const step = app.step("double", ({ n }) => n.length + 20, {
    input: z.object({ n: doubled, key: z.string() }),
    output: doubled,
  });
  const job = app.task(
    "typed",
    async ({ n, at, key }) => {
      expectTypeOf([n, at] as const).toEqualTypeOf<readonly [string, Date]>();
      keys.push(key);
      const result = await step({ n: 4, key });
      const signal = await waitForSignal("go", { schema: z.object({ n: doubled, at: z.date() }) });
      return [n, at.getTime(), result, signal.n, signal.at.getTime()];
    },
    { input: z.object({ n: doubled, at: z.date(), key: z.string().default(randomUUID) }) },
  );
  expectTypeOf(step).parameter(0).toEqualTypeOf<{ n: number; key: string }>();
  expectTypeOf(step).returns.resolves.toBeString();
  // @ts-expect-error the body must return what the schema accepts
  app.step("wrong", () => "text", { output: doubled });
  rig.serve(app, REPLAYING);
  // As another language would send it.
  const input = { n: 1, at: "1970-01-01T00:00:00.005Z" };
  const task = await rig.client.startFunction("typed", input, { waitForHandlers: true });
  await rig.suspended(task.id, "signal.go-1");
  await task.signal("go", { n: 3, at: "1970-01-02" });
  expect(await rig.result(task)).toEqual(["2", 5, "42", "6", 86_400_000]);
  expect(keys).toEqual([keys[0], keys[0]]);
  expectTypeOf(job.start).parameter(0).toExtend<{ n: number; key?: string | undefined }>();
});

test("invalid input names its path, is not retried, and is not an uncertain effect", async () => {
  const app = rig.app();
  const input = z.object({ items: z.array(z.object({ cents: z.number().positive() })) });
  const body = vi.fn();
  const pay = app.step("pay", body, { input, effect: "irreversible" });
  const strict = app.task("strict", body, { input });
  const job = app.task("careless", () => pay({ items: [{ cents: -1 }] }).catch(String));
  rig.serve(app);
  const task = await job.start();
  expect(await rig.result(task)).toMatch(/StepFailed.*invalid pay\.input\.items\[0\]\.cents: /);
  expect(await failureOf(strict.start({} as never).result())).toMatchObject({
    reason: "permanent",
    remoteType: "ValidationError",
    data: { issues: [{ path: "strict.input.items" }] },
  });
  expect(body).not.toHaveBeenCalled();
});

test("asynchronous schemas neither reorder a replay nor judge an input again", async () => {
  const app = rig.app();
  const taken = new Set<string>();
  let turns = 50;
  const slow = z.string().refine(async () => {
    for (let turn = 0; turn < turns; turn++) await setImmediate();
    return true;
  });
  const register = app.step("register", (name: string) => void taken.add(name));
  const job = app.task(
    "signup",
    async ({ name }) => {
      await waitForSignal("begin");
      const order: unknown[] = [];
      const waits = [waitForSignal("a", { schema: slow }), waitForSignal("b")];
      await Promise.all(waits.map(async (wait) => order.push(await wait)));
      await register(name + order.join(""));
      await register(name);
      await waitForSignal("end");
      return order;
    },
    { input: z.object({ name: z.string().refine(async (name) => !taken.has(name)) }) },
  );
  rig.serve(app, REPLAYING);
  const task = await job.start({ name: "ana" });
  for (const name of ["a", "b", "begin"]) await task.signal(name, name);
  await rig.suspended(task.id, "signal.end-1");
  turns = 0;
  await task.signal("end");
  expect(await rig.result(task)).toEqual(["a", "b"]);
});

test("an invalid signal can be caught, and the server checks an answer's schema", async () => {
  const app = rig.app();
  const job = app.task("asking", async () => {
    const error = await waitForSignal("go", { schema: z.object({ n: z.number() }) }).catch(
      (e) => e,
    );
    const schema = z.object({ to: z.email(), n: z.number().default(1) });
    const answer = await requestInput("Who?", { schema });
    expectTypeOf(answer).toEqualTypeOf<{ to: string; n: number }>();
    return [error instanceof ValidationError && error.issues[0]?.path, answer];
  });
  rig.serve(app);
  const task = await job.start();
  await task.signal("go", { n: "1" });
  await expect(rig.answer(task.id, "input-1", "respond", { input: { to: 5 } })).rejects.toThrow(
    /to/,
  );
  await rig.answer(task.id, "input-1", "respond", { input: { to: "ana@example.com" } });
  expect(await rig.result(task)).toEqual(["go.payload.n", { to: "ana@example.com", n: 1 }]);
});

test("command-line arguments are converted by the input schema", async () => {
  const app = rig.app();
  const input = z.object({
    order: z.string(),
    note: z.string().nullable(),
    count: z.number(),
    at: z.date().optional(),
  });
  app.task("ship", (parsed) => parsed, { input });
  rig.serve(app);
  await rig.online("ship");
  const start = (given: object) => rig.client.startPlan({ function: "ship", arguments: given });
  expect(await start({ order: "17", note: "5", count: "2" }).result()).toEqual({
    order: "17",
    note: "5",
    count: 2,
  });
  await expect(start({ order: "17", note: "" })).rejects.toThrow(/count: missing required/);
});

test("an undo step and an acceptance check receive an exact result", async () => {
  const app = rig.app();
  const seen: unknown[] = [];
  const see = app.step("see", ({ result }: { result: Date }) => void seen.push(result));
  const book = app.step("book", () => new Date(1), {
    output: "exact",
    effect: "irreversible",
    undo: see,
  });
  const booking = app.task("booking", () => book().then(() => waitForSignal("never")));
  const checked = app.task(
    "checked",
    async () => ((await propose(new Date(2))) ? new Date(3) : new Date(2)),
    {
      output: "exact",
      acceptance: { check: see },
    },
  );
  rig.serve(app);
  expect(await rig.result(checked.start())).toEqual(new Date(2));
  const task = await booking.start();
  await rig.suspended(task.id, "signal.never-1");
  await task.cancel({ mode: "undo" });
  await until(() => seen.length > 1);
  expect(seen).toEqual([new Date(2), new Date(1)]);
});

test("the data of an error reaches the task, its parent and a client", async () => {
  class Declined extends Permanent {
    override name = "Declined";
    code = "low_balance";
    retryAt = new Date(0);
  }
  const app = rig.app();
  const decline = () => Promise.reject(new Declined("declined"));
  const charge = app.step("charge", decline);
  const throwing = app.task("throwing", decline);
  const passing = app.task("passing", () => charge());
  const data = { code: "low_balance", retryAt: new Date(0) };
  const errors: unknown[] = [];
  const job = app.task("catching", async () => {
    for (const call of [charge, throwing, passing])
      await call().catch((error) => errors.push(error));
  });
  rig.serve(app);
  await rig.result(job.start());
  expect(errors).toEqual([
    expect.any(StepFailed),
    expect.any(ChildFailed),
    expect.any(ChildFailed),
  ]);
  expect(errors).toMatchObject([
    { remoteType: "Declined", data },
    { remoteType: "Declined", data },
    { remoteType: "Declined", data },
  ]);
  expect((await failureOf(throwing.start().result())).data).toEqual(data);
});
