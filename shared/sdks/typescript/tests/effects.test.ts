// Declared effects, and effects that a handler forgets to await, against a real server.

import { once } from "node:events";
import { expect, test, vi } from "vitest";
import {
  App,
  NotSent,
  RateLimited,
  registerCodec,
  TaskCancelled,
  type TaskHandle,
} from "../src/index.js";
import { runTask } from "../src/testing.js";
import { type CallListener, HandlerCall } from "../src/worker/handler-call.js";
import { gate, Rig, until } from "./rig.js";

const rig = new Rig();
const DECLARED = { effect: "irreversible", retry: { backoff: "0s", max_attempts: 5 } } as const;

async function rewound(task: TaskHandle): Promise<unknown> {
  const { digest } = await rig.client.rewindPlan(task.id, "main");
  await rig.client.rewind(task.id, { to: "main", digest });
  return task.result();
}

test.each(["irreversible", "checkable"] as const)(
  "an error leaves %s uncertain",
  async (effect) => {
    const pay = vi.fn(() => Promise.reject(new RangeError("the bank hung up")));
    await rig.work({ [effect]: pay });
    const task = await rig.client.start(effect, {}, { effect });
    await expect(task.result()).rejects.toMatchObject({
      reason: "uncertain_effect",
      message: expect.stringContaining("RangeError: the bank hung up"),
    });
    await rig.client.answer({ task: task.id, step: "main" }, "happened", { receipt: { id: 7 } });
    expect(await task.result()).toEqual({ id: 7 });
    expect(pay).toHaveBeenCalledOnce();
  },
);

test("a rewind replays the outcome without the handler", async () => {
  const keys: unknown[] = [];
  const short = { effect: "irreversible", retry: 2, timeout: "50s", approval: false } as const;
  await rig.work({
    pay: (input, attempt) => {
      keys.push(attempt.effectKey);
      if (input !== "add") return input;
      attempt.addStep({ id: "fee", uses: "pay", args: 1, ...short });
      attempt.setResult("added");
      return "paid";
    },
  });
  const task = await rig.client.start("pay", "add", { ...short, deadline: "1h" });
  expect([await task.result(), await rewound(task)]).toEqual(["added", "added"]);
  expect((await rig.client.step(task.id, "main")).output).toBe("paid");
  expect((await rig.client.step(task.id, "fee")).output).toBe(1);
  expect(keys).toEqual(["main", "fee"].map((step) => `${task.id}/${step}/main.handler/1`));
  const data = { $standfast: { output: "other" } };
  const deadline = new Date(Date.now() + 3_600_000);
  const echoed = await rig.client.start("pay", data, { ...short, deadline });
  expect([await echoed.result(), await rewound(echoed)]).toEqual([data, data]);
});

test("a handler that sent nothing is retried", async () => {
  const errors = [new NotSent(), new RateLimited("later", 0)];
  await rig.work({
    refused: (_, attempt) => (errors.length > 0 ? Promise.reject(errors.pop()) : attempt.number),
  });
  expect(await rig.client.start("refused", {}, DECLARED).result()).toBe(3);
});

test("a task catches a permanent refusal of its effect", async () => {
  class Declined extends NotSent {
    override readonly isPermanent = true;
  }
  registerCodec(
    Declined,
    (error) => error.message,
    (message) => new Declined(message, true),
  );
  const app = new App();
  const charge = app.step("charge", () => Promise.reject(new Declined("no funds", true)), {
    effect: "irreversible",
  });
  const checkout = () => charge().catch((error) => error instanceof Declined);
  const run = await runTask(app.task("checkout", checkout));
  expect([run.output, run.calls.length, run.effects]).toEqual([true, 1, []]);
});

test("a handler that records its own effects runs again", async () => {
  const send = vi.fn((key: string) => key);
  await rig.work({
    own: async (request, attempt) => {
      const pay = (name: string) => attempt.effect({ name, class: "irreversible", request, send });
      await Promise.all(["main", "fee"].map(pay));
      if (attempt.number === 1) throw new Error("after the payment");
      return attempt.round;
    },
  });
  const task = await rig.client.start("own", {}, DECLARED);
  expect([await task.result(), await rewound(task)]).toEqual([1, 2]);
  expect(send).toHaveBeenCalledTimes(2);
});

test("a cancelled handler frees its slot", async () => {
  let started = gate();
  const hang = async (_: unknown, { signal }: { signal: AbortSignal }) => {
    started.open();
    await once(signal, "abort");
    signal.throwIfAborted();
  };
  await rig.work({ hang }, { concurrency: 1 });
  for (const input of [1, 2]) {
    started = gate();
    const task = await rig.client.start("hang", input, DECLARED);
    await started.opened;
    await task.cancel();
    await expect(task.result()).rejects.toThrow(TaskCancelled);
  }
});

test("an effect that is not awaited fails the step, and is not left uncertain", async () => {
  await rig.work({
    forgets: (request, attempt) =>
      void attempt.effect({ name: "pay", class: "irreversible", request, send: () => 1 }),
  });
  for (const options of [{}, DECLARED]) {
    await expect(rig.client.start("forgets", {}, options).result()).rejects.toMatchObject({
      reason: "permanent",
      message: expect.stringContaining("effect pay was not awaited"),
    });
  }
});

/** Answers `not_happened`, and returns why it was refused. */
function notHappened({ id }: TaskHandle): Promise<string> {
  const answered = rig.client.answer({ task: id, step: "main" }, "not_happened");
  return answered.then(() => "", String);
}

test("an effect cannot be denied while its handler runs", async () => {
  const mayReturn = gate();
  await rig.work({
    slow: async (outcome) => {
      await mayReturn.opened;
      if (outcome === "throws") throw new Error("the bank hung up");
      return outcome;
    },
  });
  const options = { effect: "irreversible", timeout: "1s" } as const;
  const paid = await rig.client.start("slow", "paid", options);
  const unknown = await rig.client.start("slow", "throws", options);
  for (const task of [paid, unknown]) {
    await expect(task.result()).rejects.toMatchObject({ reason: "uncertain_effect" });
    expect(await notHappened(task)).toContain("is still running the handler");
  }
  mayReturn.open();
  await until(async () => (await rig.client.step(paid.id, "main")).attempt === 2);
  expect(await paid.result()).toBe("paid");
  await until(async () => (await notHappened(unknown)) === "");
});

test("only an unreported cost is charged at its estimate", async () => {
  await rig.work({ think: (cost, attempt) => attempt.addCost(cost as Record<string, number>) });
  for (const [report, micros] of [
    [{ tokens: 5 }, 400_000],
    [{ usd: 0 }, 0],
  ] as const) {
    const task = await rig.client.start("think", report, { cost: { estimate: { usd: 0.4 } } });
    await task.result();
    expect((await rig.client.step(task.id, "main")).cost_usd_micros).toBe(micros);
  }
});

test("`cost` has a short form in `start` and `addStep`", async () => {
  const cost = { usd: 0.4 };
  await rig.work({
    delegate: (_, attempt) => attempt.addStep({ id: "added", uses: "rest", cost }),
    rest: () => null,
  });
  const task = await rig.client.start("delegate", {}, { cost });
  await task.result();
  expect((await task.status()).cost_usd_micros).toBe(800_000);
});

test("an effect cannot be denied while a handler runs on after a stray error", async () => {
  const events: string[] = [];
  const mayReturn = gate();
  const call = new HandlerCall("test");
  const [onOutcome, onStopped, onSettled] = ["outcome", "stopped", "settled"].map(
    (event) => () => void events.push(event),
  );
  vi.useFakeTimers({ toFake: ["setTimeout"] });
  try {
    call.start(() => mayReturn.opened, { onOutcome, onStopped, onSettled } as CallListener);
    call.onStrayError(new Error("unrelated"));
    vi.runAllTimers();
  } finally {
    vi.useRealTimers();
  }
  expect([events, call.isUnsettled]).toEqual([["outcome", "stopped"], true]);
  mayReturn.open();
  await until(() => !call.isUnsettled);
  expect(events).toEqual(["outcome", "stopped", "settled"]);
});

test("an effect cannot be denied while its request outlives the handler", async () => {
  const mayReturn = gate();
  // Shortens the limit on `send`, which is the only timer of this length that the handler starts.
  const { setTimeout: original } = globalThis;
  await rig.work({
    async hasty(_, attempt) {
      const shortened = (run: () => void, ms: number, ...rest: []) =>
        original(run, ms === 60_000 ? 1 : ms, ...rest);
      const spy = vi.spyOn(globalThis, "setTimeout").mockImplementation(shortened as never);
      const send = () => {
        spy.mockRestore();
        return mayReturn.opened;
      };
      await attempt.effect({ name: "main", class: "irreversible", request: 1, send });
    },
  });
  const task = await rig.client.start("hasty");
  await expect(task.result()).rejects.toMatchObject({ reason: "uncertain_effect" });
  expect(await notHappened(task)).toContain("is still running the handler");
  mayReturn.open();
  await until(async () => (await notHappened(task)) === "");
});
