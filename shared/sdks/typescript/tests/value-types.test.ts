// The types that are stored beside a value's JSON, and the data of errors.

/// <reference lib="esnext.temporal" />

import { deepStrictEqual } from "node:assert";
import { runInNewContext } from "node:vm";
import { expect, test } from "vitest";
import { decode, encode } from "../src/codec.js";
import { checkOutput } from "../src/functions/outputs.js";
import { registerCodec } from "../src/index.js";
import { errorData } from "../src/values/error-data.js";
import { encodePlain, packBuiltIn, packExact, packResult } from "../src/values/pack.js";
import { unpack, withoutTypes } from "../src/values/unpack.js";

const roundTrip = (value: unknown, pack = packExact) =>
  unpack(decode(pack(value, "value").json), "value");

/** Its codec's data is any other value, and its `toJSON` is that data too. */
class Box {
  constructor(readonly content: unknown) {}
  toJSON() {
    return this.content;
  }
}
registerCodec(
  Box,
  (box) => box.content,
  (content) => new Box(content),
);

test("random values keep their types, and their JSON only gains `$types` (seed 7)", () => {
  let seed = 7;
  const below = (limit: number) => {
    seed = (seed * 48_271) % 2_147_483_647;
    return seed % limit;
  };
  const pick = <T>(items: T[]) => items[below(items.length)] as T;
  const some = <T>(make: () => T) => Array.from({ length: below(4) }, make);
  const key = () => pick(["a", "", "1", "0", "a/b", "~1", '"', "__proto__", "$value", "toString"]);
  const bytes = () => some(() => below(256));
  const leaves = [
    key,
    () => pick([null, undefined, true, 0, -0, 1.5, 1e20, "1970-01-01T00:00:00.000Z"]),
    () => pick([0n, -5n, 2n ** 60n]),
    () => new Date(pick([0, -1e14, 8.64e15, below(1e9)])),
    () => new URL(`https://example.com/${below(9)}?a=b`),
    () => pick([Buffer.from(bytes()), new Uint8Array(bytes()), new Uint8Array(bytes()).buffer]),
    () => pick([new Float64Array([-0, 0.1]), new BigInt64Array([1n]), new Int16Array(bytes())]),
  ];
  const value = (depth: number): unknown => {
    const child = () => value(depth + 1);
    const containers = [
      () => some(child),
      () => new Set(some(child)),
      () => new Box(child()),
      () => new Map(some(() => [pick([key(), 2 + below(3)]), child()])),
      () => Object.fromEntries(some(() => [key(), child() ?? null])),
    ];
    return pick<() => unknown>(depth < 4 && below(3) > 0 ? containers : leaves)();
  };
  for (let run = 0; run < 1500; run++) {
    const original = value(0);
    deepStrictEqual(roundTrip(original), original, `run ${run}`);
    const stored = decode(packExact(original, "value").json) as Record<string, unknown> | null;
    const { $types, ...fields } = stored ?? {};
    const plain = !$types ? stored : "$value" in fields ? fields.$value : fields;
    deepStrictEqual(plain, decode(encode(original, "value")), `run ${run}`);
    const result = decode(packResult(original, "value").json);
    deepStrictEqual(withoutTypes(result), plain, `run ${run}`);
    const exact = packExact(original, "value").json;
    if (original !== undefined && !exact.includes('"-0"')) {
      deepStrictEqual(unpack(result, "value"), original, `run ${run}`);
    }
  }
});

test("a result keeps the shape of its JSON wherever an object can hold its types", () => {
  const json = (value: unknown) => decode(packResult(value, "output").json);
  const [at, text] = [new Date(0), "1970-01-01T00:00:00.000Z"];
  expect(json([{ at }, 5])).toEqual([{ at: text, $types: { "/at": "Date" } }, 5]);
  expect(json(at)).toEqual({ $value: text, $types: { "": "Date" } });
  expect([undefined, -0, { n: -0 }].map(json)).toEqual([null, 0, { n: 0 }]);
});

test.each([
  Temporal.Instant.fromEpochNanoseconds(-1n),
  Temporal.PlainDate.from("2030-01-02"),
  Temporal.PlainTime.from("01:02:03.000000004"),
  Temporal.PlainDateTime.from("-010000-01-02T03:04"),
  Temporal.PlainYearMonth.from("2030-02"),
  Temporal.PlainMonthDay.from("02-29"),
  Temporal.ZonedDateTime.from("2030-10-27T02:30+01:00[Europe/Berlin]"),
  Temporal.ZonedDateTime.from("1880-01-01T00:00[Europe/Berlin]"),
  Temporal.Duration.from({ hours: -36 }),
  Temporal.Duration.from({ seconds: 1, milliseconds: 1500 }),
])("the Temporal value %s keeps its type and fields", (value) => {
  const prototype = Object.getPrototypeOf(value);
  const getters = Object.entries(Object.getOwnPropertyDescriptors(prototype));
  const fieldsOf = (it: unknown) => getters.map(([, { get }]) => get?.call(it));
  for (const pack of [packExact, packResult]) {
    const restored = roundTrip(value, pack);
    expect(Object.getPrototypeOf(restored)).toBe(prototype);
    expect(fieldsOf(restored)).toEqual(fieldsOf(value));
  }
});

test("a zoned time keeps its instant if its zone's offset has changed", () => {
  const stored = { at: "2030-01-01T12:00+05:00[UTC]", $types: { "/at": "Temporal.ZonedDateTime" } };
  expect(String(unpack<{ at: object }>(stored, "input").at)).toBe("2030-01-01T07:00:00+00:00[UTC]");
});

test("a codec has a name of its own, and a value without its codec is not read", () => {
  const register = (type: typeof Money, options = {}) =>
    registerCodec(type, String, () => new type(), options);
  const another = () => class Box extends Money {};
  expect(() => register(another())).toThrow("another class is named Box");
  expect(() => register(Date as never)).toThrow("Date is built in");
  const [first, reloaded] = [another(), another()];
  for (const type of [first, reloaded]) register(type, { name: "shop.Box" });
  expect(roundTrip(new first())).toBeInstanceOf(reloaded);
  expect(() => unpack({ a: [1], $types: { "/a/0": "codec:Gone" } }, "output")).toThrow(
    "output.a[0]: this process has no codec named Gone",
  );
});

test("types are recorded only where JSON needs them", () => {
  expect(packExact({ a: [1, "x"], b: undefined }, "value").json).toBe('{"a":[1,"x"]}');
  expect(packExact({ at: new Date(0) }, "value").json).toBe(
    '{"at":"1970-01-01T00:00:00.000Z","$types":{"/at":"Date"}}',
  );
});

test("a Map keeps its order, and a value from another realm its types", () => {
  const map = new Map<unknown, unknown>().set("b", 1).set(2, undefined).set("1", 3);
  expect([...(roundTrip(map) as typeof map)]).toEqual([...map]);
  expect(roundTrip(runInNewContext("({ at: [new Date(5)] })"))).toEqual({ at: [new Date(5)] });
});

class Money {
  cents = 5;
}

test.each<[unknown, string]>([
  [new Money(), "an instance of Money cannot be restored; convert it to plain data, or call regi"],
  [new (class Crate extends Box {})(1), "an instance of Crate"],
  [new (class Day extends Temporal.PlainDate {})(2030, 1, 2), "an instance of Day"],
  [new Box(new Money()), "an instance of Money"],
  [Promise.resolve(), "expected data, found a Promise; await it first"],
  [{ toJSON: () => 1 }, "an instance of Object with toJSON"],
  [new (class Day extends Date {})(0), "an instance of Day"],
  [new (class URL {})(), "an instance of class URL"],
  [new RangeError("far"), "an instance of RangeError"],
  [new Map([[1n, 1]]), "an instance of Map with keys other than"],
  [{ $types: { "/at": "Date" } }, "the field `$types` is reserved"],
  [NaN, "expected a finite number"],
])("case %# cannot be kept, and is rejected with its path", (value, reason) => {
  expect(() => packExact({ items: [value] }, "output")).toThrow(`output.items[0]: ${reason}`);
  expect(() => packResult([{ item: value }], "output")).toThrow(
    `cannot encode output[0].item: ${reason}`,
  );
});

test("data that looks like a tool's stored result is refused", () => {
  const value = [{ $value: 1, $typescript: {} }];
  const reason = "[0]: the field `$typescript` is reserved";
  expect(() => packExact(value, "input")).toThrow(reason);
  for (const output of [undefined, "json", "exact"] as const) {
    expect(() => checkOutput({ name: "step", output }, value)).toThrow(reason);
  }
});

test("earlier replay versions cover an instance's JSON, even if it has a codec", () => {
  const input = [new Money(), new Box(1), Temporal.PlainDate.from("2030-01-02")];
  expect(packBuiltIn(input, "pay.input").json).toBe('[{"cents":5},1,"2030-01-02"]');
});

test("where only JSON is read, any other type is refused", () => {
  expect(encodePlain({ a: [undefined] }, "value").json).toBe('{"a":[null]}');
  expect(() => encodePlain({ at: new Date(0) }, "value")).toThrow("value.at: expected plain JSON");
});

test("an instance whose getter would be lost is rejected", () => {
  class Total {
    get cents() {
      return 5;
    }
  }
  const value = { total: new (class extends Total {})() };
  expect(() => packBuiltIn(value, "input")).toThrow("input.total: its getter `cents`");
  expect(() => packResult(value, "output")).toThrow("output.total: an instance of");
});

test("edited JSON is restored or rejected, and other uses of `$types` are data", () => {
  const $types = { "/at": "Date", "/gone": "Set", "/map": ["Map", 1, 2] };
  expect(unpack({ at: null, map: { 2: "b", c: "c" }, $types }, "input")).toEqual({
    at: null,
    map: new Map<unknown, string>().set(2, "b").set("c", "c"),
  });
  expect(() => unpack({ at: "soon", $types }, "input")).toThrow("input.at: expected the JSON form");
  const foreign = { at: new Date(0), $types: { at: "text" } };
  expect(roundTrip(foreign)).toEqual(foreign);
});

const dataOf = (fields: object) =>
  unpack(decode(errorData(Object.assign(new Error("failed"), fields))?.json ?? "null"), "data");

test("an error's data keeps its types, and leaves out credentials", () => {
  const data = { code: "declined", requestId: "r1", inputTokens: 5, retryAt: new Date(0) };
  expect(dataOf(data)).toEqual(data);
  expect(dataOf({})).toBeNull();
  const headers = { Authorization: "hunter2" };
  const stored = dataOf({
    config: { data: "hunter2" },
    response: { status: 402, headers, data: { access_token: "hunter2", reason: "funds" } },
    requestBodyValues: { key: "hunter2" },
    url: "https://ana:hunter2@example.com/pay?key=hunter2",
    hint: "sent Bearer hunter2hunter2",
    pool: new (class Pool {
      key = "hunter2";
    })(),
    byName: new Map([["apiKey", "hunter2"]]),
  });
  expect(packExact(stored, "data").json).not.toContain("hunter2");
  expect(stored).toMatchObject({
    response: { status: 402, headers: "[omitted]", data: { reason: "funds" } },
    url: "https://example.com/pay",
  });
});

test("a field that cannot be stored does not cost an error its other fields", () => {
  const cycle: Record<string, unknown> = {};
  Object.assign(cycle, { a: cycle, b: cycle, c: cycle, d: cycle });
  expect(dataOf({ code: 7, body: "x".repeat(20_000), ratio: NaN, cycle })).toEqual({
    code: 7,
    body: "[omitted]",
    ratio: "[omitted]",
    cycle: "[omitted]",
  });
});
