import { defaultExclude, defineConfig } from "vitest/config";

const long = process.env.STANDFAST_TEST_LONG === "1" ? [] : ["**/*.long.test.ts"];

export default defineConfig({
  test: {
    exclude: [...defaultExclude, ...long],
    testTimeout: 60_000,
    hookTimeout: 60_000,
    silent: "passed-only",
  },
});
