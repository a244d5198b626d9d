// A tool's changes to `this` and to captured variables are restored, or the first run reports them.

import { EventEmitter } from "node:events";
import { runInThisContext } from "node:vm";
import { generateId, generateText, ToolLoopAgent, type ToolSet } from "ai";
import { expect, onTestFinished, test, vi } from "vitest";
import { durable, unrecorded } from "../../src/ai.js";
import { App, currentAttempt } from "../../src/index.js";
import { crashAtEveryBoundary, runTask } from "../../src/testing.js";
import { inputSchema, prompt } from "./agents/parts.js";
import { adjust, count, handlers, lower, lowerFirst, peek, remember } from "./imported-state.js";
import { contextOf, withContext } from "./portable.js";
import { calling, scripted } from "./scripted-model.js";

/** Runs in the task, and returns a tool, a function that reads the price, and a context. */
type Setup = () => [tool: object, read: () => unknown, context?: object];

class Shop {
  readonly inputSchema = inputSchema;
  price = 100;
  readonly field = () => --this.price;
  readonly indirect = () => this.execute();

  execute(): number {
    return --this.price;
  }

  toModelOutput(): object {
    return { type: "text", value: `now ${this.price}` };
  }
}

const toolOf = (execute: (input: unknown, options: object) => unknown) => ({
  inputSchema,
  execute,
});
const sharedShop = new Shop();
const totals = { calls: 0 };
const prices = { price: 100 };
const cache = unrecorded({ hits: 0 });

function withShop(make: (shop: Shop) => object): Setup {
  return () => {
    const shop = new Shop();
    return [make(shop), () => shop.price];
  };
}

async function agent(setup: Setup, name = "work") {
  const { model } = await scripted(calling([name, { n: 1 }]));
  const warn = vi.spyOn(console, "warn");
  onTestFinished(() => warn.mockRestore());
  const task = new App().task("agent", async () => {
    const [work, read, context] = setup();
    const tools = { [name]: work } as ToolSet;
    const settings = { ...durable({ model, tools }), ...(context && withContext(context, tools)) };
    const { response } = await generateText({ ...settings, prompt });
    return { price: read(), sent: JSON.stringify(response.messages.at(-1)).includes("now 99") };
  });
  return { task, warnings: () => warn.mock.calls.join() };
}

test.each<[string, Setup]>([
  ["the tool itself", withShop((shop) => shop)],
  ["an arrow function of the tool", withShop((it) => Object.assign(it, { execute: it.field }))],
  ["a bound method", withShop((shop) => toolOf(shop.execute.bind(shop)))],
  ["a bound argument", withShop((shop) => toolOf(((it: Shop) => --it.price).bind(null, shop)))],
  [
    "an object's function",
    withShop((shop) => {
      const till = { lower: () => --shop.price };
      return toolOf(() => till.lower());
    }),
  ],
  [
    "a function in the context",
    () => {
      const cart = { price: 100 };
      const till = { lower: () => --cart.price };
      return [toolOf((_, it) => contextOf<typeof till>(it).lower()), () => cart.price, till];
    },
  ],
])("a change through %s survives every crash", async (name, setup) => {
  const { task, warnings } = await agent(setup);
  const { output } = await crashAtEveryBoundary(task);
  expect(output).toEqual({ price: 99, sent: name.includes("the tool") });
  expect(warnings()).toBe("");
});

test.each<[string, Setup]>([
  ["`this.price` in an arrow function", withShop((shop) => toolOf(shop.field))],
  [
    "the variable `hidden`",
    () => {
      let hidden = 100;
      const till = { lower: () => --hidden };
      return [toolOf(() => till.lower()), () => hidden];
    },
  ],
  [
    "the variable `destructured`",
    () => {
      let destructured = 100;
      return [toolOf(() => ([destructured] = [99])), () => destructured];
    },
  ],
  [
    "the variable `active`",
    () => {
      let active: object | undefined;
      return [
        toolOf(() => {
          active = new ToolLoopAgent({ model: "none" });
        }),
        () => !active,
      ];
    },
  ],
])("assigning to %s stops the first run", async (message, setup) => {
  await expect(runTask((await agent(setup)).task)).rejects.toThrow(message);
});

test.each<[RegExp, Setup]>([
  [/uses `this.execute` in an arrow function/, withShop((shop) => toolOf(shop.indirect))],
  [/changed `this.price`/, withShop(() => sharedShop)],
  [/changed `totals.calls`/, withShop(() => toolOf(() => totals.calls++))],
  [/changed `price`/, withShop(() => toolOf(() => lower()))],
  [/changed `counted`/, withShop(() => toolOf(() => count()))],
  [/changed `carts/, withShop(() => toolOf(() => lowerFirst()))],
  [/changed `prices`/, withShop(() => toolOf(() => adjust(prices)))],
  [/changed `log`/, withShop(() => toolOf(() => Object.values(handlers).map((it) => it())))],
  [/^$/, withShop(() => toolOf(() => [peek(), remember(), generateId(), currentAttempt().step]))],
  [/^$/, withShop(() => toolOf(() => cache.hits++))],
])("a change that may be harmless warns with %s", async (warning, setup) => {
  const { task, warnings } = await agent(setup);
  await runTask(task);
  expect(warnings()).toMatch(warning);
});

const rows = (length: number) => Array.from({ length }, () => ({ price: 100 }));
const [catalog, archive, atlas] = [rows(2000), rows(60_000), unrecorded(rows(60_000))];
const query = new URLSearchParams();
const balances = new WeakMap<object, number>();

class Store extends EventEmitter {
  readonly keys = new Set<string>();

  has(key: string): boolean {
    return this.keys.has(key);
  }
}

/** A class with a private field, as it is compiled for older runtimes. */
class Account {
  constructor() {
    balances.set(this, 100);
  }

  empty(): void {
    balances.set(this, 0);
  }
}

function nested(depth: number, inner: () => unknown): () => unknown {
  return depth === 0 ? inner : nested(depth - 1, () => inner());
}

function using<T>(create: (shop: Shop) => T, use: (it: T) => unknown): Setup {
  return withShop((shop) => {
    const own = create(shop);
    return toolOf(() => void use(own));
  });
}

test.each<[RegExp, Setup]>([
  [/changed `deep.price`/, withShop((deep) => toolOf(nested(40, () => --deep.price)))],
  [/too many functions/, withShop((shop) => toolOf(nested(300, () => --shop.price)))],
  [
    /changed `far.price`/,
    using(
      (far) => [...rows(300), { run: () => --far.price }],
      (it) => Object(it.at(-1)).run(),
    ),
  ],
  [/changed `catalog/, withShop(() => toolOf(() => adjust(catalog.at(-1))))],
  [/too much data through `archive/, withShop(() => toolOf(() => adjust(archive.at(-1))))],
  [/changed `query/, withShop(() => toolOf(() => query.append("page", "2")))],
  [
    /changed `own.store`, whose class/,
    using(
      () => ({ store: new Store() }),
      (it) => it.store.keys.add("paid"),
    ),
  ],
  [
    /changed `balances`/,
    withShop(() => {
      const account = new Account();
      return toolOf(() => account.empty());
    }),
  ],
  [/^$/, withShop(() => toolOf(nested(40, () => [catalog.slice(-1), atlas.at(-1)])))],
  [
    /^$/,
    using(
      () => new Store(),
      (it) => it.has("paid") || query.has("page"),
    ),
  ],
])("distant or hidden state warns with %s", async (warning, setup) => {
  const { task, warnings } = await agent(setup);
  await runTask(task);
  expect(warnings()).toMatch(warning);
});

test("a module's tool in a child task warns of a change by an imported function", async () => {
  const { model } = await scripted(calling(["discount", { n: 1 }]));
  const warn = vi.spyOn(console, "warn");
  onTestFinished(() => warn.mockRestore());
  const settings = durable({ model, tools: { discount: toolOf(() => lower()) } as ToolSet });
  const app = new App();
  const child = app.task("child", async () => (await generateText({ ...settings, prompt })).text);
  await runTask(app.task("parent", () => child()));
  expect(warn.mock.calls.join()).toContain("the tool discount changed `price`");
});

class Service {
  served = 0;

  work(): object {
    return toolOf(() => {
      this.served++;
      console.debug(this.served);
    });
  }

  metrics(): number {
    return this.served;
  }
}

test("a counter stops only a task that reads it", async () => {
  const { model } = await scripted(calling(["work", { n: 1 }]));
  const warn = vi.spyOn(console, "warn");
  onTestFinished(() => warn.mockRestore());
  const [app, service] = [new App(), new Service()];
  const run = async (work: object) => {
    await generateText({ ...durable({ model, tools: { work } as ToolSet }), prompt });
  };
  await runTask(app.task("field", () => run(service.work())));
  expect(service.metrics()).toBe(1);
  expect(warn.mock.calls.join()).toContain("`this.served`");
  const logging = app.task("variable", async () => {
    let count = 0;
    const execute = () => {
      count += 1;
    };
    await run(toolOf(execute));
    console.debug(count);
  });
  await runTask(logging);
  const reading = app.task("reading", () => run(service.work()).then(() => service.metrics()));
  await expect(runTask(reading)).rejects.toThrow("assigns to `this.served`");
});

const library = runInThisContext(
  `({
    store: function store(state) {
      const set = (next) => { state = next };
      return { update: (next) => set(next) };
    },
    actions: function actions(create) {
      let current = create((next) => { current = { ...current, ...next } });
      return { get: () => current };
    },
    bus: function bus(...listeners) {
      const all = new Map([["sale", new Set(listeners)]]);
      return { emit: (name) => all.get(name).forEach((it) => it()) };
    },
  })`,
  { filename: "/node_modules/stores/index.js" },
);
const sharedStore = library.store(100);
const { update } = library.store(100);

function listening(listener: () => void): EventTarget {
  const target = new EventTarget();
  target.addEventListener("sale", listener);
  return target;
}

test.each<[string, Setup]>([
  [
    "state",
    using(
      () => library.store(100),
      (it) => it.update(99),
    ),
  ],
  [
    "current",
    using(
      () => library.actions((set: (it: object) => void) => ({ sell: () => set({ sold: 1 }) })),
      (it) => it.get().sell(),
    ),
  ],
  ["state", withShop(() => toolOf(() => sharedStore.update(99)))],
  ["state", withShop(() => toolOf(() => update(99)))],
  [
    "till.price",
    using(
      (till) => library.bus(() => --till.price),
      (it) => it.emit("sale"),
    ),
  ],
  [
    "desk.price",
    using(
      (desk) => new EventEmitter().on("sale", () => --desk.price),
      (it) => it.emit("sale"),
    ),
  ],
  [
    "stall.price",
    using(
      (stall) => listening(() => --stall.price),
      (it) => it.dispatchEvent(new Event("sale")),
    ),
  ],
])("a change to %s through a library's store or emitter warns", async (name, setup) => {
  const { task, warnings } = await agent(setup, `work-${generateId()}`);
  await runTask(task);
  expect(warnings()).toContain(`changed \`${name}\``);
});

test.each([true, false])("a sub-agent warns if a client hides it (%s)", async (isHidden) => {
  const { model } = await scripted(calling(["inner", { n: 1 }]));
  class Desk {
    constructor(readonly helper: { generate(options: { prompt: string }): Promise<unknown> }) {}

    async generate(options: { prompt: string }): Promise<void> {
      await this.helper.generate(options);
    }
  }
  const setup = withShop((shop) => {
    const tools = { inner: toolOf(() => --shop.price) } as ToolSet;
    const helper = new ToolLoopAgent(durable({ model, tools }));
    const desk = isHidden ? new Desk(helper) : helper;
    return toolOf(async () => void (await desk.generate({ prompt })));
  });
  const { task, warnings } = await agent(setup, `work-${isHidden}`);
  await runTask(task);
  expect(warnings()).toContain("a crash repeats inner");
  expect(warnings().includes("runs inner through an object")).toBe(isHidden);
});

test("a changed setting of a client warns", async () => {
  class Api {
    headers = { account: 1 };
    async request(): Promise<void> {
      this.headers.account++;
    }
  }
  const setup = using(
    () => new Api(),
    (it) => it.request(),
  );
  const { task, warnings } = await agent(setup, "work-client");
  await runTask(task);
  expect(warnings()).toContain("whose class cannot be recorded");
});
