// A call that has lost a race is not repeated, although it was not cancelled.

import { expect, test } from "vitest";
import { App, race, sleep, waitForSignal } from "../src/index.js";
import { after, runTask } from "../src/testing.js";
import { AgentRig } from "./ai/agent-rig.js";
import { gate, until } from "./rig.js";

type Pay = () => Promise<unknown>;
type Program = (pay: Pay) => Promise<unknown>;

const rig = new AgentRig();

/** Runs `first`, and pays again after a delay. A payment takes five seconds. */
async function countPayments(first: Program, delay: string): Promise<number> {
  const app = new App();
  const pay = app.step("pay", (cents: number) => cents, { effect: "irreversible" });
  const job = app.task("job", async () => {
    await first(() => pay(5));
    await sleep(delay);
    await pay(5);
  });
  const run = await runTask(job, undefined, { fakes: { pay: after("5s", () => 5) } });
  return run.effects.length;
}

const LOSING: Record<string, Program> = {
  race: (pay) => Promise.race([pay(), sleep("1s")]),
  "native timer": (pay) => Promise.race([pay(), new Promise((end) => setTimeout(end, 1000))]),
  "race()": (pay) => race(pay, () => sleep("1s")),
  "logging callback": (pay) => {
    const call = pay();
    void call.then((it) => JSON.stringify(it));
    return Promise.race([call, sleep("1s")]);
  },
  helper: (pay) => {
    const checkout = async () => {
      await pay();
      await sleep("1h");
    };
    return Promise.race([checkout(), sleep("1s")]);
  },
  "failing sibling": (pay) => {
    const fail = () => sleep("1s").then(() => Promise.reject(new Error("down")));
    return Promise.all([pay(), fail()]).catch(() => {});
  },
  hedge: async (pay) => {
    const first = pay();
    await Promise.race([first, sleep("1s")]);
    await Promise.all([first, pay()]);
  },
};

test.each(Object.keys(LOSING))(
  "a repeat takes the receipt before and after the first ends: %s",
  async (it) => {
    // A hedge reads its second call, so the last one is a new payment.
    const count = it === "hedge" ? 2 : 1;
    for (const delay of ["1s", "1m"]) {
      expect(await countPayments(LOSING[it] as Program, delay)).toBe(count);
    }
  },
);

test("a repeat waits for the open loser of a hand-written race", async () => {
  const program: Program = (pay) =>
    new Promise((resolve, reject) => {
      pay().then(resolve, reject);
      sleep("1s").then(resolve);
    });
  expect(await countPayments(program, "1s")).toBe(1);
});

test("a repeat takes the receipt of the first of many child tasks that have lost", async () => {
  const [app, paid] = [new App(), [] as number[]];
  const pay = app.step("pay", (order: number) => paid.push(order), { effect: "irreversible" });
  const slow = app.task("slow", ({ order }: { order: number }) =>
    pay(order).then(() => sleep("1h")),
  );
  const job = app.task("job", async () => {
    await Promise.race([...Array.from({ length: 30 }, (_, order) => slow({ order })), sleep("1m")]);
    await pay(0);
  });
  await runTask(job, undefined);
  expect(paid).toHaveLength(30);
});

const INTENDED: [string, number, Program][] = [
  [
    "pool",
    6,
    async (pay) => {
      const running = new Set<Promise<unknown>>();
      for (let count = 0; count < 5; count++) {
        const call: Promise<unknown> = pay().finally(() => running.delete(call));
        running.add(call);
        if (running.size === 2) await Promise.race(running);
      }
      await Promise.all(running);
    },
  ],
  [
    "late read",
    2,
    async (pay) => {
      const call = pay();
      await Promise.race([call, sleep("1s")]);
      await sleep("1m");
      await call;
    },
  ],
  ["winner", 2, (pay) => Promise.race([pay(), sleep("1m")])],
  ["background", 2, async (pay) => void pay().catch(() => {})],
];

test.each(INTENDED)(
  "calls that are read or run together are all sent: %s",
  async (_, count, it) => {
    expect(await countPayments(it, "1s")).toBe(count);
  },
);

test("a replay on another worker finds the abandoned call", async () => {
  const [app, paid, released] = [rig.app(), [] as number[], gate()];
  const send = async (cents: number) => {
    const count = paid.push(cents);
    await released.opened;
    return count;
  };
  const pay = app.step("pay", send, { effect: "irreversible", queue: "bank" });
  const job = app.task("impatient", async () => {
    await Promise.race([pay(5), waitForSignal("late")]);
    await waitForSignal("again");
    return pay(5);
  });
  const stop = rig.serve(app, { queues: ["default"] });
  rig.serve(app, { queues: ["bank"] });
  await rig.online(job.name);
  const handle = await job.start();
  await until(() => paid.length);
  await handle.signal("late");
  await rig.suspended(handle.id, "signal.again-1");
  await stop();
  released.open();
  await until(async () => (await rig.client.step(handle.id, "pay-1")).state === "succeeded");
  await handle.signal("again");
  rig.serve(app, { queues: ["default"] });
  expect([await rig.result(handle), paid]).toEqual([1, [5]]);
});
