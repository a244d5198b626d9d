// An approval covers everything that will run.

import { EventEmitter } from "node:events";
import { expect, test } from "vitest";
import { Binding, defaultsOf } from "../src/functions/approvals.js";
import { App, runStep, type StartingTask } from "../src/index.js";
import { replay, runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { until } from "./rig.js";

const rig = new FunctionRig();
const FEE = 3;
const ACCOUNT = "sk-live-1";

const bindsOf = (closure: () => unknown) => new Binding(closure).current();

function card(task: string, shows: string) {
  return until(async () => {
    const { question } = await rig.held(task);
    return JSON.stringify(question?.asked).includes(shows) ? question : undefined;
  });
}

async function approve(task: string, shows: string): Promise<void> {
  const { step, digest } = await card(task, shows);
  await rig.client.answer({ task, step }, "approve", { digest });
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

test("data is shown without secrets, connections or collected results", () => {
  const order = { cents: 150n, apiKey: "hidden" };
  const [socket, paid, password] = [new EventEmitter(), [] as unknown[], "hunter2"];
  const url = "postgres://app:hunter2@db/shop";
  const { captured } = bindsOf(() => paid.push({ ...order }, socket, password, url, FEE, ACCOUNT));
  expect(captured).toEqual({ order: { cents: "150" }, url: "postgres://app@db/shop", FEE: 3 });
});

test("properties and helpers are followed, and code counts", () => {
  const order = { cents: 7, note: "unused" };
  const helper = () => order.cents;
  expect(bindsOf(() => helper()).captured).toEqual({ "order.cents": 7 });
  expect(bindsOf(() => String(10))).toEqual(bindsOf(() => String(10)));
  expect(bindsOf(() => String(10))).not.toEqual(bindsOf(() => String(9000)));
});

test("the defaults of a destructured input are read", () => {
  type Input = {
    id: string;
    cents?: number;
    to?: string;
    fee?: number;
    at?: number;
    token?: string;
  };
  const pay = ({
    id,
    cents = 1000,
    to: payee = "a, b",
    fee = FEE,
    at = Date.now(),
    token = "t",
  }: Input) => [id, cents, payee, fee, at, token];
  expect(defaultsOf(pay, [["note", "none"]])).toEqual({
    cents: 1000,
    to: "a, b",
    fee: 3,
    at: "Date.now()",
    note: "none",
  });
  expect(defaultsOf((input: object) => ({ input }))).toBeUndefined();
});

test("a change beyond what is shown is noticed", () => {
  const rows = Array(5000).fill("é");
  const before = bindsOf(() => rows.join());
  expect(JSON.stringify(before).length).toBeLessThan(2000);
  rows[4999] = "changed";
  expect(bindsOf(() => rows.join())).not.toEqual(before);
});

test("a closure that reads `this` cannot be approved, but a recorded one replays", async () => {
  const define = (approval: boolean) => {
    const till = {
      cents: 10,
      pay() {
        return runStep("pay", () => this.cents, { approval });
      },
    };
    return new App().task("refund", () => till.pay());
  };
  await expect(runTask(define(true))).rejects.toThrow("cannot cover `this.cents`");
  await replay(define(true), (await runTask(define(false))).journal);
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
