import { availableParallelism } from "node:os";
import { fileURLToPath } from "node:url";
import { defaultExclude, defineConfig } from "vitest/config";
import { AI_SDK_7 } from "./tests/ai/versions.js";

const BUILT = fileURLToPath(new URL("../../../target/debug/standfast", import.meta.url));
const long = process.env.STANDFAST_TEST_LONG === "1" ? [] : ["**/*.long.test.ts"];

export default defineConfig({
  test: {
    exclude: [...defaultExclude, ...long],
    // The tests mostly wait for a server. The default would leave a core unused.
    maxWorkers: availableParallelism(),
    env: { STANDFAST_BINARY: process.env.STANDFAST_TEST_BINARY ?? BUILT },
    testTimeout: 180_000,
    hookTimeout: 60_000,
    silent: "passed-only",
    projects: [
      { extends: true, test: { name: "sdk", exclude: ["**/*.v7.test.ts"] } },
      {
        extends: true,
        resolve: { alias: AI_SDK_7 },
        test: { name: "ai-7", include: ["tests/ai/**/*.test.ts"], env: { AI_SDK_VERSION: "7" } },
      },
    ],
  },
});
