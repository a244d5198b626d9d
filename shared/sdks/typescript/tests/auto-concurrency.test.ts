// `concurrency: "auto"`: the limit, and a worker that follows it.

import { describe, expect, onTestFinished, test, vi } from "vitest";
import { Worker } from "../src/index.js";
import { Connection } from "../src/worker/connection.js";
import { nextLimit } from "../src/worker/slot-limit.js";
import { gate, Rig, until } from "./rig.js";

test.each([
  ["doubles when it is full", 32, { used: 32 }, 64],
  ["doubles when it is nearly full", 32, { used: 24 }, 64],
  ["stops at the maximum", 8192, { used: 8192 }, 10_000],
  ["holds when it is half used", 128, { used: 64 }, 128],
  ["holds under some lag", 128, { used: 128, lagMs: 100 }, 128],
  ["holds when memory is filling", 128, { used: 128, memory: 0.7 }, 128],
  ["shrinks under heavy lag", 128, { used: 128, lagMs: 300 }, 96],
  ["shrinks below its use when memory is short", 128, { used: 40, memory: 0.9 }, 30],
  ["does not follow its use up under overload", 16, { used: 200, memory: 0.9 }, 16],
  ["stops at the minimum", 9, { used: 9, lagMs: 300 }, 8],
  ["decays when it is little used", 1024, { used: 100 }, 512],
  ["decays to its initial value", 40, { used: 0 }, 32],
  ["recovers to its initial value", 20, { used: 0 }, 32],
])("the limit %s", (_, limit, load, expected) => {
  expect(nextLimit(limit, { lagMs: 0, memory: 0.1, ...load })).toBe(expected);
});

test.each([0, 1.5, NaN, "8", "AUTO"])("concurrency %s is rejected", (concurrency) => {
  expect(() => new Worker({ concurrency: concurrency as never })).toThrow('an integer, or "auto"');
});

describe("with a server", () => {
  const rig = new Rig();
  const callMany = (handler: string, length: number) =>
    Promise.all(Array.from({ length }, () => rig.client.start(handler, {}).result()));

  test("a worker admits all waiting handlers, and leaves little credit unused", async () => {
    const offer = vi.spyOn(Connection.prototype, "offer");
    onTestFinished(() => offer.mockRestore());
    const { opened, open } = gate();
    let started = 0;
    const wait = () => {
      started++;
      return opened;
    };
    await rig.work({ wait }, { concurrency: "auto" });
    const results = callMany("wait", 300);
    await until(() => started === 300);
    await until(async () => {
      const slots = (await rig.online("wait")).concurrency ?? 0;
      return slots >= 300 && slots < 10_000;
    });
    open();
    await results;
    expect((offer.mock.contexts.at(-1) as Connection).credit).toBeLessThanOrEqual(256);
  });

  test("a worker that is short of memory keeps freed slots, and still finishes", async () => {
    const rss = vi.spyOn(process.memoryUsage, "rss").mockReturnValue(Infinity);
    const report = vi.spyOn(Connection.prototype, "reportLimit");
    onTestFinished(() => void vi.restoreAllMocks());
    await rig.work({ quick: () => null }, { concurrency: "auto" });
    await callMany("quick", 1);
    await until(() => report.mock.lastCall?.[0] === 8);
    await callMany("quick", 40);
    expect((report.mock.contexts.at(-1) as Connection).credit).toBeLessThanOrEqual(8);
    rss.mockRestore();
    await until(async () => (await callMany("quick", 1)) && report.mock.lastCall?.[0] === 32);
  });
});
