// The rules for IDs, fingerprints, shared arguments and replay that all SDKs follow.

import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { copy } from "../src/codec.js";
import { Driver, type FunctionHost } from "../src/functions/driver.js";
import { CallIds, fingerprint } from "../src/functions/identity.js";
import { patch, sizeOf } from "../src/functions/patches.js";
import { App, call, type JournalEntry, patched, scope } from "../src/index.js";

type Operation =
  | { call: string; args: unknown }
  | { all: Operation[][] }
  | { race: Operation[] }
  | { scope: string; do: Operation[] }
  | { patched: string };

const vectors: {
  ids: { name: string; step: string; calls: { scopes: string[]; name: string; id: string }[] }[];
  fingerprints: { target: string; args: unknown; fingerprint: string }[];
  shared: { name: string; base: unknown; args: unknown; sent: unknown }[];
  replay: {
    name: string;
    script: Operation[];
    entries: JournalEntry[];
    open: string[];
    expect: object;
  }[];
} = JSON.parse(readFileSync(new URL("../../vectors/functions.json", import.meta.url), "utf8"));

test.each(vectors.ids)("IDs: $name", ({ step, calls }) => {
  const ids = new CallIds(step);
  for (const { scopes, name, id } of calls) {
    expect(ids.peek(ids.stem([...scopes, name].join(".")))).toBe(id);
    ids.take(id);
  }
});

test.each(vectors.fingerprints)("fingerprint of $target $args", (vector) => {
  expect(fingerprint(vector.target, vector.args)).toBe(vector.fingerprint);
});

test.each(vectors.shared)("a patch omits at least as much: $name", ({ base, args, sent }) => {
  expect(sizeOf(patch(base, args).value)).toBeLessThanOrEqual(sizeOf(sent));
});

test("sharing keeps a surrogate pair together", () => {
  const prefix = "x".repeat(300);
  expect(patch(`${prefix}😀`, `${prefix}😁`)).toEqual({
    value: "😁",
    copies: [{ to: "", count: 300 }],
  });
});

test.each(vectors.replay)("replay: $name", async ({ script, entries, open, expect: expected }) => {
  let request: object | undefined;
  const host: FunctionHost = {
    claim: { task: "test", step: "main", attempt: 2, input: {} },
    signal: new AbortController().signal,
    isDraining: false,
    spareSlots: 0,
    handler: () => undefined,
    runCall: async () => undefined,
    async sync({ from, calls, missing }) {
      const sent = calls?.map(({ step, seen }) => ({ id: step.id, seen }));
      if (sent || missing) request = { calls: sent, missing };
      const status = request ? "ended" : "running";
      return {
        status,
        run: 1,
        length: entries.length,
        entries: entries.slice(from, from + 1),
        open,
      };
    },
  };
  const exit = await new Driver(
    host,
    new App().task("script", () => run(script)),
  ).run();
  expect(request ?? copy(exit, "exit")).toEqual(expected);
});

async function run(script: Operation[]): Promise<unknown[]> {
  const results = [];
  for (const operation of script) results.push(await perform(operation));
  return results;
}

function perform(operation: Operation): unknown {
  if ("call" in operation) return call(operation.call, operation.args);
  if ("all" in operation) return Promise.all(operation.all.map(run));
  if ("race" in operation) return Promise.race(operation.race.map(perform));
  if ("scope" in operation) return scope(operation.scope, () => run(operation.do));
  return patched(operation.patched);
}
