// The sources of random values. In task code, they all draw from the task's generator.

import crypto from "node:crypto";
import { misuse, runOutsideTask } from "../context.js";
import type { Generator } from "../generator.js";
import type { Replacement } from "./install.js";

const nodeCrypto = () => crypto;
const webCrypto = () => globalThis.crypto;

export const RANDOMNESS: Replacement[] = [
  drawing(
    () => Math,
    "random",
    (generator) => generator.fraction(),
  ),
  drawing(nodeCrypto, "randomUUID", (generator) => generator.uuid(4)),
  drawing(webCrypto, "randomUUID", (generator) => generator.uuid(4)),
  drawing(nodeCrypto, "randomUUIDv7", (generator) => generator.uuid(7, Date.now())),
  drawing(nodeCrypto, "randomBytes", (generator, [size]) => generator.bytes(Number(size))),
  drawing(nodeCrypto, "randomInt", (generator, args) => {
    const [min, max] = (args[1] === undefined ? [0, args[0]] : args) as [number, number];
    return min + generator.below(max - min);
  }),
  refused(webCrypto, "getRandomValues"),
  refused(nodeCrypto, "getRandomValues"),
  refused(nodeCrypto, "randomFill"),
  refused(nodeCrypto, "randomFillSync"),
];

function drawing(
  owner: Replacement["owner"],
  name: string,
  draw: (generator: Generator, args: unknown[]) => unknown,
): Replacement {
  const inTask: Replacement["inTask"] = ({ execution }, given, original) => {
    const { generator } = execution;
    if (!generator) return original(...given);
    const callback = typeof given.at(-1) === "function" ? given.at(-1) : undefined;
    const args = callback ? given.slice(0, -1) : given;
    // This validates them. On Deno it calls `getRandomValues`, which task code may not.
    if (args.length > 0) runOutsideTask(() => original(...args));
    const value = draw(generator, args);
    return callback ? queueMicrotask(() => callback(null, value)) : value;
  };
  return { owner, name, inTask };
}

/** Libraries fill a pool for the whole process with these, so a replay would hand out IDs twice. */
function refused(owner: Replacement["owner"], name: string): Replacement {
  const inTask: Replacement["inTask"] = ({ execution }, args, original) => {
    if (!execution.generator) return original(...args);
    throw execution.refuse(
      misuse(
        `${name}() was called in a task's own code, where a replay would get other values; use ` +
          'crypto.randomUUID() or crypto.randomBytes() with `import crypto from "node:crypto"`, ' +
          'or a step: await runStep("id", () => nanoid())',
      ),
    );
  };
  return { owner, name, inTask };
}
