// Refuses to run tasks where a named import of a `node:` module would bypass the replaced functions.

import { randomInt } from "node:crypto";
import { Permanent } from "../../errors.js";

export function checkNamedImports(): void {
  if (!("Deno" in globalThis)) return;
  if (randomInt === process.getBuiltinModule("node:crypto").randomInt) return;
  throw new Permanent(
    "on Deno, timers and random values that are imported by name from node: modules would not " +
      "replay. Start the process with `--preload npm:standfast/deno`, or from a file with " +
      '`import "standfast/deno"; await import("./main.ts");`',
  );
}
