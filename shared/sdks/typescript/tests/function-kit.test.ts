// Durable functions in tests: types, misuse and the test kit.

import { execFile } from "node:child_process";
import { scrypt } from "node:crypto";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { setTimeout as delay, scheduler } from "node:timers/promises";
import { promisify } from "node:util";
import { expect, expectTypeOf, onTestFinished, test, vi } from "vitest";
import {
  App,
  call,
  checkpoint,
  continueAsNew,
  currentAttempt,
  Expired,
  now,
  patched,
  RateLimited,
  random,
  requestInput,
  runStep,
  type StepOptions,
  scope,
  sleep,
  sleepUntil,
  type TaskContext,
  uuid,
  waitForSignal,
} from "../src/index.js";
import { after, crashAtEveryBoundary, replay, runHandler, runTask } from "../src/testing.js";
import { supportAgent } from "./support-agent.js";

const ticket = { ticket: "broken" };
const taskOf = <T>(body: () => T) => new App().task("job", body);

test("outside a task, definitions are plain typed functions", async () => {
  const app = new App();
  const stamp = app.step("stamp", ({ ms }: { ms: number }) => {
    currentAttempt().log("stamping");
    return { at: new Date(ms) };
  });
  const job = app.task("job", async (input: { ms: number }) => (await stamp(input)).at);
  expectTypeOf(stamp).returns.resolves.toEqualTypeOf<{ at: Date }>();
  expectTypeOf(() => job.start({ ms: 0 }).result()).returns.resolves.toEqualTypeOf<Date>();
  const byName = () => app.client.startFunction<typeof job>("job", { ms: 0 }).result();
  expectTypeOf(byName).returns.resolves.toEqualTypeOf<Date>();
  expectTypeOf(job.start).parameter(0).toEqualTypeOf<{ ms: number }>();
  expect(await job.function({ ms: 0 })).toEqual(new Date(0));
  expect((await runHandler(stamp, { ms: 0 })).logs).toEqual(["stamping"]);
  // @ts-expect-error the input is checked
  await expect(stamp({ seconds: 0 })).rejects.toThrow(/output\.at/);
  // @ts-expect-error an undo must accept the step's result
  expect(() => app.step("book", () => 1, { undo: stamp })).toThrow(/effect/);
});

test("misuse names the problem", async () => {
  const app = new App();
  const inner = app.step("inner", (input: unknown) => input);
  const outer = app.step("outer", () => inner());
  const nested = app.task("nested", () => outer());
  await expect(runTask(nested)).rejects.toThrow(/inner\(\) was called inside step outer-1/);
  await expect(runTask(taskOf(() => inner({ n: NaN })))).rejects.toThrow(/inner\.input\.n/);
  await expect(runTask(taskOf(() => call("other")))).rejects.toThrow(/other is not defined/);
  await expect(runTask(taskOf(currentAttempt))).rejects.toThrow(/only available in a step/);
  await expect(sleep(1)).rejects.toThrow(/only available in a running task/);
  await expect(nested.function([])).rejects.toThrow(/must be an object/);
  expect(() => app.task("inner", () => 1)).toThrow(/already defined/);
  expect(() => app.step("timer", () => 1)).toThrow(/built in/);
  // @ts-expect-error the option is `retry`
  expect(() => app.step("typo", () => 1, { retries: 1 })).toThrow(/option "retries"/);
});

test("scripted approvals have the same effects after a crash at any boundary", async () => {
  const { support } = supportAgent(new App());
  const modify = { order: "17", cents: 100 };
  const approvals = { refund: [{ modify }, { reject: "too much" }] };
  expect(
    await crashAtEveryBoundary(support, { ticket: "x".repeat(300) }, { approvals }),
  ).toMatchObject({
    output: "refunded 100, rejected: too much",
    effects: [{ name: "refund", request: modify }],
    crashes: 8,
  });
  await expect(runTask(support, ticket)).rejects.toThrow(/forever for refund-1, refund-2/);
  await expect(runTask(support, ticket, { approvals: { refund: "expire" } })).rejects.toThrow(
    "refund-1 never expires",
  );
  const timed = taskOf(() => call("pay", {}, { approval: { expires: "1h" } }));
  await expect(runTask(timed, {}, { approvals: { pay: "expire" } })).rejects.toThrow(Expired);
  const fakes = { think: () => ({ content: "fake" }) };
  expect((await runTask(support, ticket, { fakes })).output).toBe("fake");
});

test.each(["reject", true, null, {}, { reject: false }])("%j is not an approval", async (value) => {
  const { support } = supportAgent(new App());
  const approvals = { refund: ["approve" as const, value as never] };
  await expect(runTask(support, ticket, { approvals })).rejects.toThrow(/expected "approve", /);
});

test("crashes reveal varying arguments and state kept outside the journal", async () => {
  let runs = 0;
  const varying = taskOf(() => call("echo", runs++));
  const fakes = { echo: () => 1 };
  await expect(crashAtEveryBoundary(varying, {}, { fakes })).rejects.toThrow(
    /echo-1 was called with/,
  );
  let total = 0;
  const assigning = taskOf(async () => {
    total = 0;
    await runStep("add", () => total++);
    return total;
  });
  await expect(crashAtEveryBoundary(assigning)).rejects.toThrow(/boundary 2 of 2/);
});

test("time is skipped across children, waits and continuations", async () => {
  const app = new App();
  const nap = app.task("nap", ({ days }: { days: number }) => sleep(`${days}d`).then(() => days));
  const job = app.task("job", async ({ first }: { first?: number }) => {
    if (!first)
      return continueAsNew({ first: await Promise.race([nap({ days: 3 }), nap({ days: 1 })]) });
    await nap.start({ days: await random() });
    await checkpoint("rested");
    await sleepUntil("2030-01-05T00:00:00Z");
    const late = await waitForSignal("late", { timeout: "1h30m" }).catch((error) => error.name);
    return [
      first,
      late,
      await waitForSignal("paid"),
      await requestInput(await uuid()),
      await now(),
    ];
  });
  const scenario = { now: new Date("2030-01-01"), signals: { paid: [5] }, inputs: ["yes"] };
  expect(await crashAtEveryBoundary(job, {}, scenario)).toMatchObject({
    output: [1, "Expired", 5, "yes", new Date("2030-01-05T01:30:00.000Z")],
    started: [{ name: "nap" }],
    checkpoints: ["rested"],
  });
  expect((await runTask(job, {}, { ...scenario, fakes: { nap: () => 7 } })).output[0]).toBe(7);
});

test("durations have the grammar of the server", async () => {
  const nap = (text: string) => runTask(taskOf(() => sleep(text)));
  const minutes = { "5 minutes": 5, "1h 30m": 90, "1.5h": 90, "1w": 10080, "60000ms": 1 };
  for (const [text, expected] of Object.entries({ ...minutes, PT5M: 5, P1DT1H: 1500 })) {
    const { elapsedMs } = await nap(text);
    expect([elapsedMs, after(text).ms], text).toEqual([expected * 60_000, elapsedMs]);
  }
  for (const text of ["", "5", "1 month", "30m1h", "1.h", "P", "P1M", "P1DT"]) {
    await expect(nap(text), text).rejects.toThrow("invalid duration");
    expect(() => after(text), text).toThrow("invalid duration");
  }
});

test("short non-durable waits neither hang nor count as missing calls", async () => {
  const branch = async () => {
    await delay(30);
    await readFile("package.json");
    return runStep("late", () => "done");
  };
  const job = taskOf(() => Promise.race([waitForSignal("never"), branch()]));
  expect((await crashAtEveryBoundary(job)).output).toBe("done");
});

test("calls beyond the open and local limits wait their turn", async () => {
  let running = 0;
  let peak = 0;
  const work = async () => {
    peak = Math.max(peak, ++running);
    await delay(1);
    running--;
  };
  const job = taskOf(() => Promise.all(Array.from({ length: 1100 }, () => runStep("work", work))));
  expect((await runTask(job)).calls).toHaveLength(1100);
  expect(peak).toBe(24);
});

test("replay accepts patched code and rejects changed code", async () => {
  const fakes = { a: () => "A" };
  const { journal } = await runTask(
    taskOf(() => call("a", 1)),
    {},
    { fakes },
  );
  const next = taskOf(() => (patched("v2") ? call("b") : call("a", 1)));
  expect(await replay(next, JSON.stringify(journal))).toEqual({ status: "completed", output: "A" });
  expect((await crashAtEveryBoundary(next, {}, { fakes: { b: () => "B" } })).output).toBe("B");
  const longer = taskOf(() => call("a", 1).then(() => call("b")));
  expect(await replay(longer, journal)).toEqual({ status: "waiting", calls: ["b-1"] });
  await expect(
    replay(
      taskOf(() => call("a", 2)),
      journal,
    ),
  ).rejects.toMatchObject({ kind: "changed" });
  await expect(
    replay(
      taskOf(() => 1),
      journal,
    ),
  ).rejects.toMatchObject({ kind: "missing" });
});

test("patched is decided per scope, and is true outside a task", async () => {
  const job = taskOf(() => [..."aab"].map((name) => scope(name, () => patched("v2"))));
  const { journal } = await crashAtEveryBoundary(job);
  expect(journal.entries.map(({ step }) => step)).toEqual(["a.patched.v2-1", "b.patched.v2-1"]);
  expect(await job.function()).toEqual([true, true, true]);
});

test("misspelled fakes and approvals are rejected", async () => {
  const { support } = supportAgent(new App());
  await expect(runTask(support, ticket, { approvals: { refnud: "approve" } })).rejects.toThrow(
    '`approvals` has "refnud"',
  );
  await expect(
    runTask(
      taskOf(() => 1),
      {},
      { fakes: { refnud: () => 1 } },
    ),
  ).rejects.toThrow('`fakes` has "refnud"');
});

test("a second input is explained", async () => {
  const join = new App().step("join", (text: string) => text);
  // @ts-expect-error a step has one input
  const misuse = () => join("a", "b");
  await expect(misuse()).rejects.toThrow("join() takes one input");
  await expect(runTask(taskOf(misuse))).rejects.toThrow("join() takes one input");
});

test("an unawaited call is an error, but the loser of a race is not", async () => {
  await runTask(taskOf(() => patched("v2") && Promise.race([sleep(1), sleep(2)])));
  const forgetful = taskOf(() => void runStep("pay", () => 1));
  await expect(runTask(forgetful)).rejects.toThrow("without awaiting pay-1");
});

test("delayed answers race native timers in skipped time", async () => {
  const warn = vi.spyOn(console, "warn").mockImplementation(() => {});
  onTestFinished(() => warn.mockRestore());
  const limited = () => ({ signal: AbortSignal.timeout(600_000) });
  const app = new App();
  const pay = app.step("pay", () => "paid", { approval: true });
  const job = app.task("job", async () => {
    await delay(3_600_000);
    return [
      await pay({}, limited()).catch(() => "late"),
      await call("slow", {}, { interruptible: true, ...limited() }).catch(() => "late"),
      await waitForSignal("go", limited()).catch(() => "late"),
    ];
  });
  const run = async (answer: string, signal: string) => {
    const { output, effects, elapsedMs } = await crashAtEveryBoundary(job, undefined, {
      approvals: { pay: after(answer, "approve") },
      fakes: { slow: after(answer, () => 7) },
      signals: { go: [after(signal, "sent")] },
    });
    return [output, effects.length, elapsedMs / 60_000];
  };
  expect(await run("9m", "80m")).toEqual([["paid", 7, "sent"], 1, 80]);
  expect(warn).not.toHaveBeenCalled();
  expect(await run("11m", "1d")).toEqual([["late", "late", "late"], 0, 90]);
  expect(warn).toHaveBeenCalledWith(expect.stringContaining('never used 1 of `signals` for "go"'));
});

test.each<[string, (ms: number) => Promise<unknown>]>([
  ["node:timers/promises", (ms) => delay(ms)],
  ["scheduler.wait", (ms) => scheduler.wait(ms)],
  [
    "Promise.withResolvers",
    (ms) => {
      const { promise, resolve } = Promise.withResolvers();
      setTimeout(() => resolve(ms), ms);
      return promise;
    },
  ],
])("a timer is skipped if %s wraps it", { timeout: 20_000 }, async (_, wait) => {
  const { status, elapsedMs } = await crashAtEveryBoundary(taskOf(() => wait(3_600_000)));
  expect([status, elapsedMs]).toEqual(["completed", 3_600_000]);
});

test.each<[string, () => Promise<unknown>]>([
  ["scrypt", () => promisify(scrypt)("password", "salt", 8)],
  ["a child process", () => promisify(execFile)(process.execPath, ["--version"])],
  [
    "Web Crypto",
    async () => {
      const salt = Buffer.from("salt");
      const key = await crypto.subtle.importKey("raw", salt, "PBKDF2", false, ["deriveBits"]);
      const algorithm = { name: "PBKDF2", hash: "SHA-256", salt, iterations: 300_000 };
      return crypto.subtle.deriveBits(algorithm, key, 8);
    },
  ],
])("no time is skipped while a step waits for %s", async (_, work) => {
  const job = taskOf(() =>
    Promise.race([runStep("work", () => work().then(() => "done")), sleep("1h")]),
  );
  expect(await runTask(job)).toMatchObject({ output: "done", elapsedMs: 0 });
});

test("a cancellation reaches a real step and reports refused calls", async () => {
  const stopped = vi.fn();
  const job = taskOf(() =>
    runStep("hang", ({ signal }) => once(signal, "abort").then(stopped)).finally(() =>
      runStep("tidy", () => 1),
    ),
  );
  await expect(runTask(job, {}, { cancel: 300 })).rejects.toThrow(/cleanup failed.*tidy/);
  expect(stopped).toHaveBeenCalledOnce();
});

const three = (options: StepOptions) =>
  taskOf(() => Promise.all([1, 1, 2].map((n) => call("work", { n }, options as object))));
const SLOW = { fakes: { work: after("1m", () => 0) } };

test("limits and retries take time", async () => {
  const minutes = async (options: StepOptions, scenario: object = SLOW) =>
    (await runTask(three(options), {}, scenario)).elapsedMs / 60_000;
  const failing = (times: number, error: Error) => ({
    fakes: {
      work: (_: unknown, { number }: { number: number }) => number > times || Promise.reject(error),
    },
  });
  const quick = failing(0, new Error());
  expect(await minutes({})).toBe(1);
  expect(await minutes({ concurrency: 1 })).toBe(3);
  expect(await minutes({ concurrency: { max: 1, key: `\${{ args.n }}` } })).toBe(2);
  expect(await minutes({ rate: { limit: 2, per: "hour" } }, quick)).toBeCloseTo(60, 1);
  expect(await minutes({ rate: { limit: 60, per: "hour", burst: 1 } }, quick)).toBeCloseTo(2, 1);
  expect(await minutes({ retry: { backoff: "20s" } }, failing(2, new Error()))).toBe(1);
  expect(await minutes({}, failing(1, new RateLimited("", 300_000)))).toBe(5);
  await expect(minutes({ timeout: { heartbeat: "9s" } })).rejects.toThrow("no progress");
  await expect(minutes({ timeout: { total: "30s" } })).rejects.toThrow("timed out");
  expect((await runTask(new App().task("later", () => 1, { start: "1s" }))).elapsedMs).toBe(1000);
});

test("a task's own code times out", async () => {
  const body = (_: object, { signal }: TaskContext) =>
    once(signal, "abort").then(() => signal.throwIfAborted());
  const stuck = new App().task("stuck", body, { timeout: "1ms", retry: 1 });
  await expect(runTask(stuck, {})).rejects.toThrow(/blocked: .*reported no progress/);
});

test("an uncertain effect is checked instead of repeated", async () => {
  const send = vi.fn(() => Promise.reject(new Error("lost")));
  const effect = { name: "book", class: "checkable", request: 1, send, check: () => 7 } as const;
  const { output } = await runTask(taskOf(() => runStep("book", (it) => it.effect(effect))));
  expect([output, send.mock.calls.length]).toEqual([7, 1]);
});

test("steps can add steps and set the result", async () => {
  const app = new App();
  app.step("mail", ({ to }: { to: string }) => to);
  const plan = app.step("plan", (_: object, attempt) => {
    attempt.addStep({ id: "notify", uses: "mail", args: { to: "ana" } });
    attempt.setResult("set");
  });
  const { calls } = await runTask(app.task("job", () => plan({})));
  expect(calls.at(-1)).toEqual({ step: "notify", name: "mail", input: { to: "ana" } });
});

test("the engine evaluates expressions and checks options and answers", async () => {
  const keyed = three({ concurrency: { max: 1, key: `\${{ args.n % 2 + 1 }}` } });
  expect((await runTask(keyed, {}, SLOW)).elapsedMs).toBe(120_000);
  const misspelled = new App().task("job", () => 1, { lease: { limit: { usd: 1 } } as object });
  await expect(runTask(misspelled)).rejects.toThrow("limit");
  const asking = taskOf(() => requestInput("How many?", { schema: { type: "integer" } }));
  await expect(runTask(asking, {}, { inputs: ["few"] })).rejects.toThrow("input-1 was refused");
});

test("a drain lets a running step finish, and a halt does not", async () => {
  const job = taskOf(() => call("work", {}, { effect: "idempotent" }).then(() => call("work")));
  const cancelled = async (mode: "drain" | "halt") => {
    const run = await runTask(job, {}, { ...SLOW, cancel: { after: "1s", mode } });
    return [run.status, run.calls.length, run.effects.length, run.elapsedMs];
  };
  expect(await cancelled("drain")).toEqual(["cancelled", 1, 1, 60_000]);
  expect(await cancelled("halt")).toEqual(["cancelled", 1, 0, 1000]);
});

test("a task that is being cancelled takes no answers", async () => {
  const app = new App();
  const tidy = app.step("tidy", () => {}, { cleanup: true });
  const job = app.task("job", () => requestInput("Go on?").finally(() => tidy()));
  const scenario = { cancel: "1m", inputs: [after("2m")], fakes: { tidy: after("5m", () => {}) } };
  expect(await runTask(job, {}, scenario)).toMatchObject({ elapsedMs: 360_000, cleanupErrors: [] });
});

test.each([{}, { lease: { limits: { usd: 9 } } }])("costs add up with %j", async (options) => {
  const app = new App();
  const think = app.step("think", (_: object, attempt) => attempt.addCost({ usd: 1 }), {
    cost: { usd: 2, tokens: 5 },
  });
  const child = app.task("child", () => think({}));
  const body = async ({ isLast = false }) => {
    await Promise.all([think({}), child()]);
    if (!isLast) await continueAsNew({ isLast: true });
  };
  expect((await runTask(app.task("job", body, options), {})).cost).toEqual({ usd: 4, tokens: 20 });
});

test("a step that really runs times out in real time", async () => {
  const app = new App();
  const work = app.step("work", async (_: object, attempt) => {
    if (attempt.number === 1) await once(attempt.signal, "abort");
    attempt.signal.throwIfAborted();
  });
  const job = app.task("job", () => work({}, { timeout: "2s", retry: { backoff: "1h" } }));
  expect((await runTask(job)).elapsedMs).toBe(3_602_000);
});

test("a child task has the same random values after a crash", async () => {
  const app = new App();
  const child = app.task("child", async (_, { id }) => [id, await uuid(), await now()]);
  await crashAtEveryBoundary(app.task("job", async () => [await child(), await child()]));
});

test("concurrent runs have their own time and scripts", async () => {
  const job = taskOf(() => waitForSignal("go"));
  const hours = [3, 1, 2];
  const runs = hours.map((it) => runTask(job, {}, { signals: { go: [after(`${it}h`, it)] } }));
  expect(await Promise.all(runs)).toMatchObject(
    hours.map((it) => ({ output: it, elapsedMs: it * 3_600_000 })),
  );
});

test("a decision against a step that never asks fails the test", async () => {
  const scenario = { ...SLOW, approvals: { work: { reject: "no" } } };
  await expect(runTask(three({}), {}, scenario)).rejects.toThrow("ran without asking");
});
