// Conversations in tests: definitions, patches and the test kit.

import { readFileSync } from "node:fs";
import { expect, expectTypeOf, test } from "vitest";
import { patch } from "../src/functions/patches.js";
import { App, conversationKey, newMessages, Permanent, runStep, sleep } from "../src/index.js";
import {
  after,
  crashAtEveryBoundary,
  replay,
  runTask,
  runTurn,
  TaskStuck,
} from "../src/testing.js";

const VECTORS: { name: string; base: unknown; value: unknown; patch: object }[] = JSON.parse(
  readFileSync(new URL("../../vectors/patches.json", import.meta.url), "utf8"),
);
const LONG = "x".repeat(300);

const app = new App();
const think = app.step("think", ({ history }: { history: string[] }) => history.length, {
  cost: { usd: 1 },
});
const chat = app.conversation(
  "chat",
  async (history, text: string, turn) => {
    history.push(text);
    if (text === "fail") throw new Permanent("no");
    if (text === "costly") await think({ history });
    await sleep("1m");
    history.push(...(await turn.newMessages()));
    return `${turn.key}: ${await think({ history })}`;
  },
  { state: (): string[] => [], busy: "steer", budget: { usd: 1 }, onFailure: "fail" },
);

test.each(VECTORS)("the patch for $name", ({ base, value, patch: expected }) => {
  expect(patch(base, value)).toEqual(expected);
});

test("a patch stays within the limit on copies", async () => {
  const state = (items: unknown[]) => ({ LONG, ...Array.from({ length: 40 }, () => items) });
  const changes = patch(state([LONG]), state([LONG, 1]));
  expect(changes.copies).toHaveLength(32);
  const initial = () => state([LONG]);
  const grow = new App().conversation("grow", (it) => void Object.assign(it, state([LONG, 1])), {
    state: initial,
  });
  expect((await runTurn(grow, "go", { state: initial() })).state).toEqual(state([LONG, 1]));
});

test("invalid definitions are refused", () => {
  const count = (state: { turns: number }) => ++state.turns;
  // @ts-expect-error: an object needs the option `state`
  new App().conversation("a", count, {});
  // @ts-expect-error: not a function
  expect(() => app.conversation("a", () => {}, { state: [] })).toThrow(
    "state: expected a function",
  );
  // @ts-expect-error: not a policy
  expect(() => app.conversation("a", () => {}, { busy: "wait" })).toThrow("busy: expected");
  // @ts-expect-error: only messages start turns
  expect(() => app.conversation("a", () => {}, { cron: "* * * * *" })).toThrow(
    'unknown option "cron"',
  );
});

test("a turn runs with a given state and steering messages", async () => {
  const { state, output } = await runTurn(chat, LONG);
  expectTypeOf(state).toEqualTypeOf<string[]>();
  const messages = ["b", after("30s", "c"), after("2m", "d")];
  const run = await crashAtEveryBoundary(chat, "a", { state, key: 7, messages });
  const history = [LONG, "a", "b", "c"];
  expect([state, output]).toEqual([[LONG], "test: 1"]);
  expect(run).toMatchObject({
    output: "7: 4",
    state: history,
    waiting: ["d"],
    calls: [{ input: { history } }],
  });
  expect(await replay(chat, run.journal)).toEqual({ status: "completed", output: "7: 4" });
});

test("a stopped turn keeps its changes, and a failed one does not", async () => {
  const stopped = await crashAtEveryBoundary(chat, "b", { state: ["a"], cancel: "5s" });
  expect(stopped).toMatchObject({ status: "cancelled", state: ["a", "b"] });
  const failed = await runTurn(chat, "fail", { state: ["a"], check: false });
  expect(failed).toMatchObject({ status: "failed", state: ["a"] });
  await expect(runTurn(chat, "costly")).rejects.toThrow(TaskStuck);
});

test("a closure's change to the state is saved", async () => {
  const adding = app.conversation("adding", (state) => runStep("add", () => state.push(1)));
  expect((await crashAtEveryBoundary(adding, "a")).state).toEqual([1]);
});

test("only steering turns read messages", async () => {
  const queued = app.conversation("queued", () => newMessages());
  const { output, journal } = await runTurn(queued, "a");
  expect([output, journal.entries.map(({ step }) => step)]).toEqual([
    [],
    ["turn.state-1", "turn.save-1"],
  ]);
  await expect(runTurn(queued, "a", { messages: ["b"] })).rejects.toThrow('busy: "steer"');
  await expect(runTask(app.task("plain", conversationKey))).rejects.toThrow("app.conversation()");
});
