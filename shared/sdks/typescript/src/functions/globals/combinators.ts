// `Promise.race` and its siblings. In task code, they tell the task which of its calls have lost.

import type { Replacement } from "./install.js";

export const COMBINATORS = (["all", "allSettled", "any", "race"] as const).map(
  (name): Replacement => ({
    owner: () => Promise,
    name,
    inTask({ execution }, [members], original) {
      if (typeof members?.[Symbol.iterator] !== "function") return original(members);
      try {
        return execution.races.combine(name, [...members], original as never);
      } catch (error) {
        return Promise.reject(error);
      }
    },
  }),
);
