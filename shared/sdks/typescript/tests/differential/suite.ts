// Turns the cases of the differential suite into tests.

import { beforeAll, test } from "vitest";
import { AI_SDK_7, AI_SDK_VERSION } from "../ai/versions.js";
import { BINARY } from "../rig.js";
import type { Cases } from "./case.js";
import { assertSame, type Comparison, compare } from "./harness.js";

const SUITE_MS = 600_000;

/**
 * Defines a test for each case that `module` exports. `CASES=REGEX` selects some of them. Returns a
 * function with which further tests read a case's observations.
 */
export function differential(module: string, cases: Cases): (name: string) => Comparison {
  const selected = Object.entries(cases).filter(([name]) => name.match(process.env.CASES ?? ""));
  let results: Record<string, Comparison>;
  beforeAll(async () => {
    const alias = AI_SDK_VERSION === 7 ? AI_SDK_7 : {};
    const only = selected.map(([name]) => name);
    results = await compare(cases, { module, alias, only, binary: BINARY });
  }, SUITE_MS);
  const comparison = (name: string) => results[name] as Comparison;
  for (const [name, it] of selected) test(name, () => assertSame(it, comparison(name)));
  return comparison;
}
