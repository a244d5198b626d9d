// Compares the run of a shared scenario with its expectations.

import { expect } from "vitest";
import type { Json } from "./scenarios.js";

/** Compares what is known of an outcome. */
export function check(
  { refused = "^$", ...expected }: Json,
  ran: string[],
  outcome: Json = {},
): void {
  const { entries = [], cleanupErrors = [] } = outcome;
  const counts: Record<string, number> = {};
  for (const item of ran) counts[item] = (counts[item] ?? 0) + 1;
  const journal = Object.fromEntries(entries.map((it: Json) => [it.step, it.status]));
  const found: Json = { ...outcome, journal };
  const known = Object.entries({ status: "completed", ...expected }).filter(([it]) => it in found);
  expect(found).toMatchObject(Object.fromEntries(known));
  if (expected.ran) expect(Array.isArray(expected.ran) ? ran : counts).toEqual(expected.ran);
  expect(cleanupErrors.join("")).toMatch(new RegExp(refused));
}

/** Checks a result of `runInKit`. */
export function checkKitRun(expected: Json, { ran, stuck, outcome, replayed }: Json): void {
  expect(stuck).toEqual(expected.hold && expect.stringContaining(`(${expected.hold})`));
  check(expected, ran, outcome);
  const { status, output } = outcome ?? {};
  if (status === "completed") expect(replayed).toEqual({ status, output });
}
