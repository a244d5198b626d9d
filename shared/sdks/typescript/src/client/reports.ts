// Totals of paginated reports.

import type { Schemas } from "../types.js";

/** Adds up two parts of a report on one kind. */
export function sum(
  one: Schemas["KindReport"],
  other?: Schemas["KindReport"],
): Schemas["KindReport"] {
  if (!other) return one;
  const added = { ...one };
  for (const [name, number] of Object.entries(other)) {
    if (typeof number === "number") added[name as "open"] += number;
  }
  return added;
}
