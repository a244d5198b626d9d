// Encoding and decoding of values.

import { Readable } from "node:stream";
import { expect, test } from "vitest";
import { decode, decodeSnapshot, encode, Snapshot } from "../src/codec.js";
import { stringifyExact } from "../src/exact-json.js";

class Point {
  x = 1;
  move = () => {};
}

/** Long enough for a snapshot to keep its copy. */
const PADDING = "x".repeat(1024);

function expectExactCopy(value: unknown): void {
  const snapshot = Snapshot.withCopy([value, PADDING], "input");
  expect(decodeSnapshot(snapshot)).toStrictEqual(decode(snapshot.json));
}

test.each<[unknown, string]>([
  [undefined, "null"],
  [-0, "0"],
  [[1n, new Snapshot({ a: [2n ** 60n] }, "inner")], '[1,{"a":[1152921504606846976]}]'],
  [{ a: undefined, b: [undefined] }, '{"b":[null]}'],
  [[2n ** 64n - 1n, -(2n ** 63n)], "[18446744073709551615,-9223372036854775808]"],
  [1e20, "1e+20"],
  [new Date(0), '"1970-01-01T00:00:00.000Z"'],
  [new URL("https://example.com/a"), '"https://example.com/a"'],
  [new Map([["__proto__", new Set([1n])]]), '{"__proto__":[1]}'],
  [new Uint8Array([9, 0, 255]).subarray(1), '"AP8="'],
  [new Uint8Array([0, 255]).buffer, '"AP8="'],
  [Buffer.from([1]), '{"type":"Buffer","data":[1]}'],
  [new Float32Array([0.5]), "[0.5]"],
  [new Point(), '{"x":1}'],
  [Array(2).fill({}), "[{},{}]"],
  [new RangeError("far"), '{"name":"RangeError","message":"far"}'],
])("case %# is encoded", (value, json) => {
  expect(encode(value, "output")).toBe(json);
  expectExactCopy(value);
});

test("a snapshot's copy is independent of the original and of earlier copies", () => {
  const history = [{ text: PADDING }];
  const snapshot = Snapshot.withCopy(history, "input");
  for (const it of [history, decodeSnapshot(snapshot) as typeof history]) {
    for (const message of it) message.text = "changed";
    it.push({ text: "added" });
  }
  expect(decodeSnapshot(snapshot)).toEqual([{ text: PADDING }]);
});

const cycle: { self?: object } = {};
cycle.self = cycle;

test.each<[unknown, string]>([
  [NaN, ": expected a finite number"],
  [2n ** 64n, ": the integer exceeds 64 bits"],
  ["😀".slice(0, 1), ": the string contains a lone surrogate"],
  [{ "\ud83d": 1 }, '["\\ud83d"]: the string contains'],
  [new Date(NaN), ": the date is invalid"],
  [cycle, ".self: it is a circular reference"],
  [{ run() {} }, ".run: expected data, found a function"],
  [Symbol(), ": expected data, found a symbol"],
  [Promise.resolve(), ": expected data, found a Promise"],
  [new Response(), ": expected data, found an instance of Response"],
  [Readable.from([]), ": expected data, found a stream"],
  [new Map([[{}, 1]]), ": expected strings or numbers as Map keys"],
  [new Map().set(1, 1).set("1", 2), ": two Map keys"],
  [{ toJSON: () => BigInt("x") }, ": Cannot convert x"],
  [JSON.parse("[".repeat(99) + "]".repeat(99)), `${"[0]".repeat(62)}: it is nested`],
])("case %# is rejected with its path", (value, reason) => {
  expect(() => encode({ items: [0, value] }, "output")).toThrow(`output.items[1]${reason}`);
});

test("random values survive a round trip (seed 1)", () => {
  let seed = 1;
  const below = (limit: number) => {
    seed = (seed * 48_271) % 2_147_483_647;
    return seed % limit;
  };
  const some = <T>(make: () => T) => Array.from({ length: below(4) }, make);
  const pieces = ['"', "\\", "\n", "\0", "\u2028", "😀", ":", "9007199254740993", "__proto__"];
  const text = () => some(() => pieces[below(pieces.length)]).join("");
  const value = (depth: number): unknown =>
    [
      text,
      () => (2n ** 53n + BigInt(below(1e9))) * (below(2) ? 1n : -1n),
      () => Number.MAX_SAFE_INTEGER - below(9),
      () => (below(1e9) / 7) * 10 ** (below(60) - 30),
      () => some(() => value(depth + 1)),
      () => Object.fromEntries(some(() => [text(), value(depth + 1)])),
    ][below(depth < 4 ? 6 : 4)]?.();
  for (let run = 0; run < 2000; run++) {
    const original = value(0);
    expect(decode(encode(original, "value"))).toEqual(original);
    expectExactCopy(original);
  }
  expect(stringifyExact([-(2n ** 60n), "1"])).toBe('[-1152921504606846976,"1"]');
});
