// Signals that wait for their receiver or start it, and the triggers that send them.

import { randomUUID } from "node:crypto";
import { expect, test } from "vitest";
import { call, continueAsNew, runStep, sleep, waitForSignal } from "../src/index.js";
import { crashAtEveryBoundary } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { collect, until } from "./rig.js";

const rig = new FunctionRig();
const range = (length: number) => Array.from({ length }, (_, index) => index);

function define() {
  const app = rig.app();
  const key = randomUUID();
  const gather = app.task(
    `gather-${key}`,
    async ({ count }: { count: number }) => {
      const items: number[] = [];
      while (items.length < count) items.push(await waitForSignal<number>("item", { key }));
      return items;
    },
    { publishResult: true },
  );
  const stored = async (status: "waiting" | "expired") => {
    const signals = await collect(rig.client.signals({ status }));
    return signals.filter((it) => it.key === key).map(({ payload }) => payload);
  };
  return { app, key, gather, stored };
}

test("early signals wait in order, and the rest expire visibly", async () => {
  const { app, key, gather, stored } = define();
  await expect(rig.client.signal("item", { key })).rejects.toThrow("keep");
  for (const id of [1, 2, 1, 3])
    await rig.client.signal("item", { key, payload: id, id, keep: "1h" });
  await rig.client.signal("other", { key, payload: 4, keep: 100 });
  rig.serve(app);
  expect(await rig.result(gather.start({ count: 2 }))).toEqual([1, 2]);
  await until(async () => (await stored("expired")).includes(4));
  expect(await stored("waiting")).toEqual([3]);
});

test("concurrent senders start one task", async () => {
  const { app, key, gather } = define();
  const options = { input: { count: 20 }, to: "group:shop" };
  const handles = await Promise.all(
    range(20).map((it) => gather.startOrSignal(key, "item", it, options)),
  );
  rig.serve(app);
  expect(new Set(handles.map(({ id }) => id)).size).toBe(1);
  expect(handles.filter(({ created }) => created)).toHaveLength(1);
  expect(new Set(await handles[0]?.result())).toEqual(new Set(range(20)));
  expect((await handles[0]?.status())?.owner).toBe("group:shop");
});

test("a late signal does not restart a task with an idempotency key", async () => {
  const { app, key, gather, stored } = define();
  rig.serve(app);
  const options = { input: { count: 1 }, key };
  const first = await gather.startOrSignal(key, "item", 1, options);
  expect(await rig.result(first)).toEqual([1]);
  const late = await rig.client.startOrSignal<typeof gather>(gather.name, key, "item", 2, options);
  expect([late.id, late.created, await stored("waiting")]).toEqual([first.id, false, [2]]);
});

test.each(["before", "after"])(
  "a signal for a wait that is left %s the last step starts the next task",
  async (when) => {
    const app = rig.app();
    const runs: unknown[] = [];
    const hasty = app.task(`hasty-${when}`, async () => {
      const first = await waitForSignal("item");
      if (when === "before") void waitForSignal("item");
      await runStep("note", () => runs.push(first));
      if (when === "after") void waitForSignal("item").then(() => {});
    });
    for (const number of range(6)) await hasty.startOrSignal(when, "item", number);
    rig.serve(app, { cache: { functions: 0 } });
    await until(() => runs.length === 6);
    expect(runs).toEqual(range(6));
  },
);

test("ending the waits of a function that has returned runs none of its code", async () => {
  const app = rig.app();
  const caught: unknown[] = [];
  const racing = app.task("racing", async () => {
    const waits = [waitForSignal("never"), sleep("1h")].map((it) =>
      it.catch((error) => caught.push(error)),
    );
    return Promise.race([...waits, runStep("quick", () => "won")]);
  });
  rig.serve(app);
  expect(await rig.result(racing.start())).toBe("won");
  await crashAtEveryBoundary(racing);
  expect(caught).toEqual([]);
});

test("signals follow continuations", async () => {
  const app = rig.app();
  const looping = app.task("looping", async ({ seen }: { seen: unknown[] }) => {
    seen.push(await waitForSignal("item"));
    return seen.length === 5 ? seen : continueAsNew({ seen });
  });
  rig.serve(app);
  const send = (number: number) =>
    looping.startOrSignal("loop", "item", number, { input: { seen: [] } });
  const first = await send(0);
  for (const number of [1, 2, 3, 4]) await send(number);
  expect(await rig.result(first)).toEqual(range(5));
});

test("a retried step sends a kept signal once, and a task's own code cannot send one", async () => {
  const { app, key, stored } = define();
  let attempts = 0;
  const send = async () => {
    await app.client.signal("item", { key, payload: 1, keep: "1h" });
    if (++attempts === 1) throw new Error("again");
  };
  const caller = app.task("caller", () => runStep("send", send, { retry: { backoff: "1ms" } }));
  const direct = app.task("direct", send);
  rig.serve(app);
  await rig.result(caller.start());
  await expect(direct.start().result()).rejects.toThrow("app.step()");
  expect(await stored("waiting")).toEqual([1]);
});

test("a webhook trigger unwraps an event, and starts or signals its task", async () => {
  const { app, key, gather } = define();
  rig.serve(app);
  await rig.online(gather.name);
  const secret = randomUUID();
  const { url } = await rig.client.applyTrigger("items", {
    webhook: { verify: "bearer", secret: [secret] },
    unwrap: "nestjs",
    id: `\${{ event.body.item }}`,
    function: gather.name,
    input: { count: 2 },
    labels: { type: `\${{ event.type }}` },
    goal: "Gather",
    signal: { name: "item", key, payload: `\${{ event.body.item }}`, keep: "1h" },
  });
  const event = (item: number) => ({ pattern: "added", data: { item } });
  const task = rig.client.task((await rig.client.sendEvent("items", event(1))).task ?? "");
  const headers = { Authorization: `Bearer ${secret}`, "Content-Type": "application/json" };
  await fetch(rig.server.url + url, { method: "POST", headers, body: JSON.stringify(event(2)) });
  expect(await rig.result(task)).toEqual([1, 2]);
  expect(await task.status()).toMatchObject({ key, goal: "Gather", labels: { type: "added" } });
});

test("a step that is used by name runs on its own queue", async () => {
  const app = rig.app();
  app.step("render", () => "rendered", { queue: "gpu" });
  const page = app.task("page", () => call("render"));
  rig.serve(app);
  await rig.online("render");
  const task = await rig.client.start("render");
  expect([await rig.result(task), await rig.result(page.start())]).toEqual([
    "rendered",
    "rendered",
  ]);
  expect((await rig.client.step(task.id, "main")).queue).toBe("gpu");
});
