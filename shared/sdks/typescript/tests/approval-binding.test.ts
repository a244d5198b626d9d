// An approval covers everything that will run.

import { expect, onTestFinished, test, vi } from "vitest";
import { Binding } from "../src/approvals/binding.js";
import { type App, runStep, type StartingTask } from "../src/index.js";
import { runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { until } from "./rig.js";

const rig = new FunctionRig();

function card(task: string, shows: string) {
  return until(async () => {
    const { question } = await rig.held(task);
    return JSON.stringify(question?.asked).includes(shows) ? question : undefined;
  });
}

async function approve(task: string, shows: string): Promise<void> {
  await rig.client.answer(await card(task, shows), "approve");
}

type Define = (app: App, cents: number, paid: number[]) => { start(): StartingTask };

/** Approves 101010 cents while no worker is online, and then deploys 909090. */
async function asksAgain(define: Define): Promise<void> {
  const paid: number[] = [];
  const [old, changed] = [rig.app(), rig.app()];
  const task = await define(old, 101010, paid).start();
  const stop = rig.serve(old);
  await card(task.id, "101010");
  await stop();
  await approve(task.id, "101010");
  define(changed, 909090, paid);
  rig.serve(changed);
  await card(task.id, "909090");
  expect(paid).toEqual([]);
  await approve(task.id, "909090");
  await rig.result(task);
  expect(paid).toEqual([909090]);
}

test("a closure that reads `this` is approved as not covered", async () => {
  const till = {
    cents: 10,
    pay() {
      return runStep("pay", () => this.cents, { approval: true });
    },
  };
  const app = rig.app();
  const refund = app.task("till", () => till.pay());
  rig.serve(app);
  const task = await refund.start();
  await approve(task.id, 'this.cents = \\"(not covered by this approval)');
  expect(await rig.result(task)).toBe(10);
});

test("a changed default of a method asks again", () =>
  asksAgain((app, cents, paid) => {
    const pay = app.method("pay", { approval: true })(
      cents === 101010
        ? async (amount = 101010) => paid.push(amount)
        : async (amount = 909090) => paid.push(amount),
    );
    return app.task("method-default", () => pay());
  }));

test("a default that has changed since it was announced does not run", async () => {
  const [app, prices, paid] = [rig.app(), { cents: 101010 }, [] as number[]];
  const pay = app.step("pay", ({ cents = prices.cents }: { cents?: number }) => paid.push(cents), {
    approval: true,
    retry: 1,
  });
  const refund = app.task("stale-default", () => pay({}));
  rig.serve(app);
  const task = await refund.start();
  await card(task.id, "101010");
  prices.cents = 909090;
  await approve(task.id, "101010");
  await expect(task.result()).rejects.toThrow("the default of `cents` has changed");
  expect(paid).toEqual([]);
});

test("a value that changes between the claim and the call does not run", async () => {
  const [app, order, paid] = [rig.app(), { cents: 10 }, [] as number[]];
  const refund = app.task("raced", () => {
    const raise = runStep("raise", () => Object.assign(order, { cents: 9000 }));
    const pay = runStep("pay", () => paid.push(order.cents), { approval: true, retry: 1 });
    return Promise.all([raise, pay]);
  });
  const run = runTask(refund, undefined, { approvals: { pay: "approve" } });
  await expect(run).rejects.toThrow("a captured value changed just before the call");
  expect(paid).toEqual([]);
});

test("a changed capture asks again, even if only the lease asks", () =>
  asksAgain((app, cents, paid) =>
    app.task("captured", () => runStep("pay", () => paid.push(cents), { effect: "irreversible" }), {
      lease: { approve: ["irreversible"] },
    }),
  ));

test("a changed default asks again", () =>
  asksAgain((app, amount, paid) => {
    const pay = app.step("pay", ({ cents = amount }: { cents?: number }) => paid.push(cents), {
      approval: true,
    });
    return app.task("defaulted", () => pay({}));
  }));

test("a changed field of a method's instance asks again", () =>
  asksAgain((app, cents, paid) => {
    const pay = app.method("pay", { approval: true })(async function (this: { cents: number }) {
      paid.push(this.cents);
    });
    return app.task("method", () => pay.call({ cents }));
  }));

test("a variable that changes during the wait asks again", async () => {
  const [app, order, paid] = [rig.app(), { cents: 101010 }, [] as number[]];
  const refund = app.task("mutated", () =>
    runStep("pay", () => paid.push(order.cents), { approval: true }),
  );
  rig.serve(app);
  const task = await refund.start();
  await rig.suspended(task.id, "pay-1");
  order.cents = 909090;
  await approve(task.id, "101010");
  await card(task.id, "909090");
  expect(paid).toEqual([]);
});

test("a retry after the closure changed its own variable does not ask", async () => {
  const app = rig.app();
  const refund = app.task("retried", () => {
    let tries = 0;
    const pay = () => (++tries === 1 ? Promise.reject(new Error("down")) : tries);
    return runStep("pay", pay, { approval: true, retry: { backoff: "1ms" } });
  });
  rig.serve(app);
  const task = await refund.start();
  await approve(task.id, "tries");
  expect(await rig.result(task)).toBe(2);
});

test("an idempotent call under a caller's lease asks again if its start check fails", async () => {
  const [app, paid] = [rig.app(), [] as number[]];
  const order = { cents: 101010 };
  const refund = app.task("unstarted", () =>
    runStep("pay", () => paid.push(order.cents), { effect: "idempotent" }),
  );
  // Changes the value between the claim and the check.
  const check = vi.spyOn(Binding.prototype, "hasChanged").mockImplementationOnce(() => {
    order.cents = 909090;
    return true;
  });
  onTestFinished(() => check.mockRestore());
  rig.serve(app);
  const task = await refund.start(undefined, { lease: { approve: ["idempotent"] } });
  await approve(task.id, "101010");
  await approve(task.id, "909090");
  await task.result();
  expect(paid).toEqual([909090]);
});
