// Loading the built package.

import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { expect, test } from "vitest";

const manifest = JSON.parse(readFileSync("package.json", "utf8"));

test("`engines` requires the version of Node.js whose types the package is checked with", () => {
  const major = Number.parseInt(manifest.devDependencies["@types/node"].slice(1), 10);
  expect(manifest.engines.node).toBe(`>=${major}`);
});

// A top-level `await` in any module would prevent this.
test("CommonJS can require every entry point", () => {
  const names = Object.keys(manifest.exports).map((path) => path.replace(".", "standfast"));
  execFileSync(process.execPath, ["-e", names.map((name) => `require("${name}");`).join("")]);
});
