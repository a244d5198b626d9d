// What an approval shows and covers of a function's values.

import { EventEmitter } from "node:events";
import { expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { Binding } from "../src/approvals/binding.js";
import { defaultsOf } from "../src/approvals/defaults.js";
import { digestCaptures } from "../src/functions/captures.js";
import { Bank, Money, payer, RATE, send } from "./payments.js";

const NOT_COVERED = "(not covered by this approval)";
const FEE = 3;
const PRICES = new Map([[1, 10]]);
const bank = new Bank();
let payee = "acme";
let calls = 0;
let client: Bank | undefined;

const use = Array.of<unknown>;
/** Stands for the task's function. Whatever it can see is shared between tasks. */
const task = () => FEE;
const bindsOf = (closure: () => unknown) => new Binding({ closure, task }).current();
const captured = (closure: () => unknown) => bindsOf(closure).captured;

function withFee(cents: number): number {
  return cents + FEE;
}

function connect(): void {
  client ??= new Bank();
}

test("helpers, callbacks and getters are followed, and code counts", () => {
  const [order, tip, tax] = [{ cents: 7, note: "unused" }, 1, 2];
  const inner = () => withFee(order.cents);
  const options = {
    tip: () => tip,
    get tax() {
      return tax;
    },
  };
  expect(captured(() => inner())).toEqual({ "order.cents": 7, FEE: 3 });
  expect(captured(() => use(options))).toMatchObject({ tip: 1, tax: 2 });
  expect(bindsOf(() => String(10))).toEqual(bindsOf(() => String(10)));
  expect(bindsOf(() => String(10))).not.toEqual(bindsOf(() => String(9000)));
});

test("a variable that is not initialized yet hides no other", () => {
  const cents = 7;
  const pay = () => use(cents);
  const readLater = () => later;
  expect(captured(pay)).toEqual({ cents: 7 });
  expect(digestCaptures(readLater)).toHaveLength(2);
  const later = 1;
});

test.each([
  ["PlainDate", "2030-01-01", "2030-01-02"],
  ["Instant", "2030-01-01T00:00Z", "2030-01-01T00:01Z"],
  ["Duration", "PT1H", "PT2H"],
])("closures that capture different values of Temporal.%s differ", (type, one, other) => {
  const digestOf = (text: string) => {
    const value: unknown = Reflect.get(globalThis, "Temporal")[type].from(text);
    return digestCaptures(() => use(value));
  };
  expect(digestOf(one)).toEqual(digestOf(one));
  expect(digestOf(one)).not.toEqual(digestOf(other));
});

test("a list is narrowed to the item that is used, unless the index may be another", () => {
  const [items, i] = [[10, 20], 1];
  expect(captured(() => use(items[i], i))).toEqual({ i: 1, "items.1": 20 });
  expect(captured(() => [0].map((i) => items[i]))).toMatchObject({ items: [10, 20] });
});

test("the methods of instances in a list are followed", () => {
  class Order {
    cents = 1;
    total(): number {
      return this.cents + FEE;
    }
  }
  const orders = [new Order()];
  const found = captured(() => orders.map((order) => order.total()));
  expect(found).toMatchObject({ orders: [{ cents: 1 }], FEE: 3 });
});

test("a change at the end of a long string is noticed", () => {
  const ending = (end: string) => {
    const text = "a=b ".repeat(1_000_000) + end;
    return bindsOf(() => text);
  };
  expect(ending("1")).not.toEqual(ending("2"));
});

test("variables with the same name are all covered", () => {
  const [cents, pay] = [1, payer(2)];
  expect(captured(() => cents + pay())).toEqual({ cents: 1, "cents (2)": 2 });
});

test("comments, strings and patterns neither hide nor invent variables", () => {
  const [cents, to, other] = [1, 2, 3];
  const source = // biome-ignore lint/suspicious/noTemplateCurlyInString: it is source text
    "() => [/* don't */ cents /* won't */, /'/, `it's ${`${to}`} other`, { other: 1 }]";
  const closure = new Function("cents, to, other", `return [${source}, () => other][0]`);
  expect(captured(closure(cents, to, other))).toEqual({ cents: 1, to: 2 });
});

test("bound arguments, receivers and private fields are covered", () => {
  const till = {
    cents: 5,
    pay(tip: number) {
      return this.cents + tip;
    },
  };
  const price = new Money(8);
  expect(captured(till.pay.bind(till, 2))).toEqual({
    "closure.arguments[0]": 2,
    "closure.this.cents": 5,
  });
  expect(captured(() => till.pay(1))).toEqual({ "till.cents": 5 });
  expect(captured(() => price.format())).toEqual({ "price.#cents": 8 });
  expect(captured(() => use(price))).toEqual({ price: { "#cents": 8 } });
});

test("the data of modules and the environment is covered, without its strings", () => {
  onTestFinished(() => void vi.unstubAllEnvs());
  const closure = () => use(PRICES.get(1), payee, RATE, process.env.PAYER);
  const changes = [
    () => vi.stubEnv("PAYER", "us"),
    () => vi.stubEnv("PAYER", "them"),
    () => PRICES.set(1, 9000),
    () => {
      payee = "mallory";
    },
  ];
  for (const change of changes) {
    const before = bindsOf(closure);
    change();
    expect(bindsOf(closure)).not.toEqual(before);
  }
  expect(Object.values(captured(closure) ?? {})).toEqual([
    [[1, 9000]],
    2,
    "(not shown)",
    "(not shown)",
  ]);
});

test("what cannot be covered is named", () => {
  const [socket, quote, proxy] = [new EventEmitter(), Promise.resolve(1), new Proxy({}, {})];
  const order = { cents: 1n, file: new Blob([]) };
  const huge = new Array(200_000).fill(0);
  expect(captured(() => use(socket, quote, proxy, order, huge))).toEqual({
    socket: NOT_COVERED,
    quote: NOT_COVERED,
    proxy: NOT_COVERED,
    order: { cents: "1", file: NOT_COVERED },
    huge: NOT_COVERED,
  });
  expect(Object.values(captured(() => send(1)) ?? {})).toEqual([NOT_COVERED]);
});

test("counters and clients look the same in every process", () => {
  const alias = bank;
  const closures = [
    () => use(++calls),
    () => bank.charge(1),
    () => alias.charge(1),
    () => use(bank),
    () => send(1),
    () => use(client?.charge(1), connect()),
  ];
  for (const closure of closures) {
    const fresh = bindsOf(closure);
    expect(Object.values(fresh.captured ?? {})).toContain(NOT_COVERED);
    closure();
    bank.charge(1);
    expect(bindsOf(closure), String(closure)).toEqual(fresh);
  }
});

test("results that are only collected are ignored", () => {
  const [paid, byId] = [[] as number[], {} as Record<string, number>];
  let total = 0;
  const closure = () => {
    paid.push(1);
    byId[`${1}`] = 1;
    total += 1;
  };
  expect([captured(closure), total]).toEqual([undefined, 0]);
});

test("a retry forgives only the changes that the code has made itself", () => {
  const order = { cents: 10 };
  let tries = 0;
  const closure = () => use(++tries, order.cents);
  const binding = new Binding({ closure, task });
  const approved = binding.current();
  for (const _ of [1, 2]) {
    closure();
    binding.attemptEnded();
    expect(binding.current()).toEqual(approved);
  }
  order.cents = 9000;
  binding.attemptEnded();
  expect(binding.current().captured).toEqual({ tries: 0, "order.cents": 9000 });
});

test("credentials are neither stored nor digested", () => {
  onTestFinished(() => void vi.unstubAllEnvs());
  const bindsWith = (word: string) => {
    vi.stubEnv("SHOP_KEY", `${word}-1234`);
    const [password, headers] = [word, { Authorization: word, "x-api-key": word }];
    const url = `postgres://app:${word}@db/shop?password=${word}&ssl=1`;
    const [stripe, copied] = [`sk_live_${word}`, process.env.SHOP_KEY];
    return bindsOf(() => use(password, headers, url, stripe, copied, process.env.SHOP_KEY));
  };
  expect(bindsWith("hunter2")).toEqual(bindsWith("rotated"));
  expect(bindsWith("hunter2").captured).toMatchObject({
    password: NOT_COVERED,
    url: `postgres://app:${NOT_COVERED}@db/shop?password=${NOT_COVERED}&ssl=1`,
  });
});

test("business values are not taken for credentials", () => {
  const order = { key: "a/1", tokenCount: 5, maxTokens: 9, secretary: "Ana", sku: "sk-1234" };
  const payIn = (token: string) => bindsOf(() => use(order, token));
  expect(payIn("USDC").captured).toEqual({ order, token: "(not shown)" });
  expect(payIn("USDC")).not.toEqual(payIn("WBTC"));
});

test("a change beyond what is shown is noticed, and the order of fields is not", () => {
  const rows: unknown[] = Array(5000).fill("é");
  rows.push({ a: 1, b: 2 });
  const before = bindsOf(() => rows.join());
  expect(JSON.stringify(before).length).toBeLessThan(2000);
  rows[5000] = { b: 2, a: 1 };
  expect(bindsOf(() => rows.join())).toEqual(before);
  rows[4999] = "changed";
  expect(bindsOf(() => rows.join())).not.toEqual(before);
});

test("the defaults of a destructured input are read", () => {
  const body = ({
    cents = 1000,
    to: name = "a, b",
    fee = FEE,
    twice = FEE * 2,
    at = Date.now(),
    apiKey = "hunter2",
    via = bank,
    card: { tip = 5 } = {},
  }) => use(cents, name, fee, twice, at, apiKey, via, tip);
  expect(defaultsOf({ name: "pay", body })).toEqual({
    cents: 1000,
    to: "a, b",
    fee: 3,
    twice: ["FEE*2", { FEE: 3 }],
    at: `Date.now() ${NOT_COVERED}`,
    apiKey: NOT_COVERED,
    via: `bank ${NOT_COVERED}`,
    card: "{}",
    "card.tip": 5,
  });
  expect(defaultsOf({ name: "pay", body: (input: object) => ({ input }) })).toBeUndefined();
});

test("the defaults of a schema are read, unless they vary", () => {
  const input = z.object({
    cents: z.number().default(10),
    at: z.number().default(Date.now),
    lines: z.array(z.object({ count: z.number().default(1) })),
    fee: z.string().transform(Number).default(3),
    note: z.string().optional(),
  });
  expect(defaultsOf({ name: "pay", input })).toEqual({
    cents: 10,
    at: NOT_COVERED,
    "lines[].count": 1,
    fee: 3,
  });
});
