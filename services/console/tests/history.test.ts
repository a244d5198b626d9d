import { expect, test } from "vitest";
import { costsOf, type Event, spansOf, sumOf } from "../src/lib/history";

const events = (...told: [type: string, data?: object][]) =>
  told.map(
    ([type, data = {}], at) =>
      ({ sequence: at + 1, at: `${at}`, type, data, step: "a", actor: "user:ana" }) as Event,
  );

test("attempts and the waits between them are in the history", () => {
  const failed = { attempt: 1, started_at: "0", class: "timeout", message: "too slow" };
  const told = events(
    ["step_ready"],
    ["attempt_failed", failed],
    ["retry_scheduled"],
    ["step_ready"],
    ["step_succeeded", { attempt: 2, started_at: "3" }],
  );
  expect(spansOf(told).get("a")).toEqual([
    { kind: "failed", from: "0", to: "1", attempt: 1, about: "timeout: too slow" },
    { kind: "retrying", from: "2", to: "3" },
    { kind: "ran", from: "3", to: "4", attempt: 2 },
  ]);
});

test("a wait ends with its task, and not before", () => {
  const held = events(["step_held", { hold: { reason: "approval" } }], ["people_asked"]);
  expect(spansOf(held).size).toBe(0);
  const stopped = [...held, { ...events(["stop_requested"])[0], step: null, at: "7" } as Event];
  expect(spansOf(stopped).get("a")).toEqual([
    { kind: "held", from: "0", to: "7", about: "approval" },
  ]);
});

test("of an attempt the last word on its cost counts, and tasks below add up", () => {
  const told = events(
    ["attempt_failed", { attempt: 1, cost_usd_micros: 5, meters: { tokens: 10 } }],
    ["late_result_refused", { attempt: 1, cost_usd_micros: 7, meters: { tokens: 12 } }],
    ["children_ended", { cost_usd_micros: 1 }],
    ["children_ended", { meters: { tokens: 2 } }],
  );
  const costs = costsOf(told).get("a") ?? new Map();
  expect(costs.get(1)).toEqual({ usd: 7, tokens: 12 });
  expect(sumOf(costs.values())).toEqual({ usd: 8, tokens: 14 });
});
