// A closure, a method and a tool change their task's data by the same rules.

import { EventEmitter } from "node:events";
import { setImmediate } from "node:timers/promises";
import { generateText, type ToolSet } from "ai";
import { describe, expect, test } from "vitest";
import { durable } from "../../src/ai.js";
import { App, currentAttempt, runStep, sleep, unrecorded } from "../../src/index.js";
import { crashAtEveryBoundary, replay, runTask } from "../../src/testing.js";
import type { Json } from "../models/wire-formats.js";
import { gate } from "../rig.js";
import { inputSchema, prompt } from "./agents/parts.js";
import { contextOf, withContext } from "./portable.js";
import { calling, scripted } from "./scripted-model.js";

type Change = (data: Json) => unknown;
/** Returns task code that makes a change in a step. */
type Form = (app: App, change: Change) => Promise<(data: Json) => Promise<unknown>>;

const retry = { max_attempts: 2, backoff: "0s" };

async function asker(): Promise<(work: object, context?: object) => Promise<unknown>> {
  const { model } = await scripted(calling(["work", { n: 1 }]));
  return (work, context) => {
    const tools = { work } as ToolSet;
    const agent = durable({ model, tools }, { toolDefaults: { retry } });
    return generateText({ ...agent, ...(context && withContext(context, tools)), prompt });
  };
}

const FORMS: Record<string, Form> = {
  closure: async (_, change) => (data) =>
    runStep("work", async () => void (await change(data)), { retry }),
  async method(app, change) {
    const work = app.method("work", { retry })(async function (this: Json) {
      await change(this.data);
    });
    return (data) => work.call({ data });
  },
  async "tool with a context"(_, change) {
    const ask = await asker();
    const execute = async (_: unknown, options: object) => void (await change(contextOf(options)));
    return (data) => ask({ inputSchema, execute }, data);
  },
  async "tool with a closure"(_, change) {
    const ask = await asker();
    return (data) => ask({ inputSchema, execute: async () => void (await change(data)) });
  },
};

const sample = () => ({
  price: 100,
  items: Array.from({ length: 500 }, (_, id) => ({ id })),
  notes: "note ".repeat(500),
  seen: new Map<unknown, unknown>([
    ["a", 1],
    [{ key: 1 }, { n: 2 }],
  ]),
  at: new Date(5),
  bytes: Buffer.from("abc"),
});

function changeEverything(it: Json): void {
  Object.assign(it, { last: it.items.pop() }).last.id++;
  Object.assign(it, { items: [...it.items, 1n], notes: `${it.notes}!` });
  Object.assign(it, { child: { parent: it, missing: undefined, mean: NaN } });
  delete it.price;
  it.seen.delete("a");
  it.seen.set("a", 1);
  [...it.seen.values()][0].n++;
  it.at.setTime(9);
  it.bytes.fill(7);
  it.items.push(JSON.parse('{"__proto__":{"admin":true}}'));
}

class Counter {
  #count = 0;
  next(): number {
    return ++this.#count;
  }
}

const metrics = { calls: 0, hidden: new Counter() };
let served = 0;
const PLANS = { pro: { seats: 5 } };

describe.each(Object.entries(FORMS))("a %s", (_, form) => {
  async function define(create: () => Json, change: Change, read: Change = (it) => it.price) {
    const app = new App();
    const run = await form(app, change);
    return app.task("job", async () => {
      const data = create();
      await run(data);
      return read(data);
    });
  }

  test("stores every kind of change compactly, and a replay restores it", async () => {
    const [expected, seen] = [sample(), [] as Json[]];
    const task = await define(sample, changeEverything, (it) => void seen.push(it));
    const { journal } = await runTask(task);
    await replay(task, journal);
    changeEverything(expected);
    expect(seen.length).toBeGreaterThan(1);
    for (const it of seen) {
      expect(it).toStrictEqual(expected);
      expect([...it.seen]).toEqual([...expected.seen]);
    }
    const { output } = journal.entries.find(({ step }) => step === "work-1") ?? {};
    expect(JSON.stringify(output).length).toBeLessThan(1500);
  });

  test("changes its data once, despite a retry and any crash", async () => {
    const task = await define(sample, async (it) => {
      it.price--;
      await setImmediate();
      it.price -= 10;
      if (currentAttempt().number === 1) throw new Error("down");
    });
    expect((await crashAtEveryBoundary(task)).output).toBe(89);
  });

  test.each<[string, Change]>([
    ["instance of Function", (it) => Object.assign(it, { callback() {} })],
    ["instance of Hidden", (it) => Object.assign(it, { other: new (class Hidden {})() })],
    ["private field #count", (it) => it.counter.next()],
  ])("is refused for a change that cannot be restored: %s", async (reason, change) => {
    const create = () => ({ counter: new Counter(), price: 1 });
    await expect(runTask(await define(create, change))).rejects.toThrow(reason);
    expect((await runTask(await define(() => unrecorded(create()), change))).output).toBe(1);
  });

  test.each<[string, Change]>([
    ["a field", (it) => Object.assign(it, { metrics })],
    ["a new object", (it) => Object.assign(it, { all: new Set([{ metrics }]) })],
  ])("is refused for putting a module's object into %s", async (_, change) => {
    const task = await define(() => ({ price: 1 }), change);
    await expect(runTask(task)).rejects.toThrow("the object of a module's variable");
  });

  test("adds a module's nested object as a copy, with or without a crash", async () => {
    const task = await define(
      () => ({ plans: new Set() }),
      async (it) => {
        it.plans.add(PLANS.pro);
        await setImmediate();
        it.order = { plan: PLANS.pro };
      },
      ({ plans, order: { plan } }) => [plan === PLANS.pro, plans.has(plan), ++plan.seats],
    );
    expect((await crashAtEveryBoundary(task)).output).toEqual([false, true, 6]);
    expect(PLANS.pro.seats).toBe(5);
  });

  test("keeps the identity of a module's object that the task's data has", async () => {
    const task = await define(
      () => ({ metrics }),
      (it) => Object.assign(it, { chosen: metrics }),
      (it) => it.chosen === metrics,
    );
    const { output, journal } = await runTask(task);
    expect(output).toBe(true);
    expect(await replay(task, journal)).toMatchObject({ output: true });
  });

  test("may count its calls in a module, and open a connection", async () => {
    const before = [metrics.calls, served];
    const task = await define(
      () => ({ price: 1, metrics }),
      (it) => {
        it.socket ??= new EventEmitter();
        return [it.metrics.calls++, it.metrics.hidden.next(), served++];
      },
    );
    const { output, journal } = await runTask(task);
    expect([output, (await replay(task, journal)).status]).toEqual([1, "completed"]);
    expect([metrics.calls - 1, served - 1]).toEqual(before);
  });
});

test("the counters of a library's functions neither block a task nor go back", async () => {
  function library() {
    let [total, count] = [{ calls: 0 }, 0];
    return { note: () => [total.calls++, count++], read: () => [total.calls, count] };
  }
  const { note, read } = library();
  const services = new Map([["note", note]]);
  const task = new App().task("job", async () => {
    const own = services.get("note");
    const work = () =>
      own?.() && currentAttempt().number === 1 && Promise.reject(new Error("down"));
    await runStep("work", work, { retry });
  });
  await runTask(task);
  expect(read()).toEqual([2, 2]);
});

test("a helper that turns out to be shared does not block a replay", async () => {
  const helpers = new Map([
    [
      "note",
      (
        (list: number[], n = 0) =>
        () =>
          list.push(n++)
      )([]),
    ],
  ]);
  const task = new App().task("job", async () => {
    const note = helpers.get("note");
    return runStep("work", () => note?.());
  });
  expect(await replay(task, (await runTask(task)).journal)).toMatchObject({ output: 1 });
});

class Shop {
  readonly inputSchema = inputSchema;
  price = 100;
  readonly field = () => --this.price;
  readonly link = () => `https://shop.test/${--this.price}`;
  readonly aliased = () => {
    const shops = [0].map(() => {
      return this;
    });
    for (const shop of shops) shop.price--;
  };

  execute(): number {
    return --this.price;
  }
}

const closureOf = (make: (shop: Shop) => () => unknown) =>
  new App().task("job", async () => {
    const shop = new Shop();
    await runStep("work", make(shop));
    return shop.price;
  });

test.each<[string, (shop: Shop) => () => unknown]>([
  ["a bound method", (shop) => shop.execute.bind(shop)],
  ["text with the word this", (shop) => () => /this./.test(`this, ${--shop.price}`)],
  ["a bound argument", (shop) => ((it: Shop) => --it.price).bind(null, shop)],
  [
    "an object's function",
    (shop) => {
      const till = { lower: () => --shop.price };
      return () => till.lower();
    },
  ],
  [
    "nested functions",
    (shop) => {
      const nest = (depth: number, inner: () => unknown): typeof inner =>
        depth === 0 ? inner : nest(depth - 1, () => inner());
      return nest(40, () => --shop.price);
    },
  ],
])("a change through %s survives every crash", async (_, make) => {
  expect((await crashAtEveryBoundary(closureOf(make))).output).toBe(99);
});

test("a tool's change to itself survives every crash", async () => {
  const ask = await asker();
  const task = new App().task("job", async () => {
    const shop = new Shop();
    await ask(shop);
    return shop.price;
  });
  expect((await crashAtEveryBoundary(task)).output).toBe(99);
});

test.each<[string, (shop: Shop) => () => unknown]>([
  ["uses `this` in an arrow function", (shop) => shop.field],
  ["uses `this` in an arrow function", (shop) => shop.link],
  ["uses `this` in an arrow function", (shop) => shop.aliased],
  [
    "the variable `hidden`",
    () => {
      let hidden = 100;
      const till = { lower: () => --hidden };
      return () => till.lower();
    },
  ],
  [
    "the variable `destructured`",
    () => {
      let destructured = 100;
      return () => ([destructured] = [destructured - 1]);
    },
  ],
])("the first run refuses a closure: %s", async (message, make) => {
  await expect(runTask(closureOf(make))).rejects.toThrow(message);
});

test("parallel closures append to one list, and a failing one keeps its change", async () => {
  const task = new App().task("job", async () => {
    const list: number[] = [];
    const add = async (n: number) => {
      await setImmediate();
      list.push(n);
      if (n === 2) throw new Error("even");
    };
    const options = { retry: 1, throwOnFailure: true };
    await Promise.allSettled([1, 2, 3].map((n) => runStep("add", () => add(n), options)));
    return list.toSorted();
  });
  expect((await runTask(task)).output).toEqual([1, 2, 3]);
});

test("a closure keeps the object that it has added while a parallel one ends", async () => {
  const task = new App().task("job", async () => {
    const rows: { isDone: boolean }[] = [];
    const [added, ended] = [unrecorded(gate()), unrecorded(gate())];
    const slow = runStep("slow", async () => {
      await setImmediate();
      const row = { isDone: false };
      rows.push(row);
      added.open();
      await ended.opened;
      row.isDone = true;
    });
    await runStep("fast", () => added.opened.then(() => void rows.push({ isDone: true })));
    await Promise.all([runStep("open", () => ended.open()), slow]);
    return rows;
  });
  expect((await runTask(task)).output).toEqual([{ isDone: true }, { isDone: true }]);
});

test("the task's code sees a change only with its result, and cannot make it too", async () => {
  const racing = (write: boolean) =>
    new App().task("job", async () => {
      const state = { value: "old" };
      const done = unrecorded(Promise.withResolvers<void>());
      const step = runStep("work", () => {
        state.value = "step";
        return done.promise;
      });
      await runStep("other", () => 1);
      const seen = state.value;
      if (write) state.value = "task";
      done.resolve();
      await Promise.all([step, sleep(1)]);
      return [seen, state.value];
    });
  expect((await runTask(racing(false))).output).toEqual(["old", "step"]);
  await expect(runTask(racing(true))).rejects.toThrow("changed the same data at the same time");
});
