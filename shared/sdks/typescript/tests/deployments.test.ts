// Open tasks across deployments: overlapping builds, rollbacks and harmless changes.

import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { App, runStep, waitForSignal } from "../src/index.js";
import { chosenBuild, Sources } from "../src/worker/build.js";
import { FunctionRig } from "./function-rig.js";
import { until } from "./rig.js";

const rig = new FunctionRig();

type Step = <T>(value: T, others?: object) => Promise<T>;
type Code = (steps: Record<"draft" | "check" | "refund", Step>) => Promise<unknown>;

let queues = 0;

/** The builds of one application, on a queue of their own. */
class Deployment {
  readonly queue = `deploy-${queues++}`;
  /** The build, step and argument of each run of a step. */
  readonly ran: [string, string, unknown][] = [];
  pinned = false;
  editable = ["value"];

  get refunds(): unknown[] {
    return this.ran.filter(([, name]) => name !== "draft" && name !== "check");
  }

  async deploy(build: string, code: Code, payer = "refund"): Promise<() => Promise<void>> {
    const app = new App({ url: rig.server.url, build });
    const define = (name: string, options = {}) => {
      const run = ({ value }: { value: unknown }) => {
        if (build === "failing") throw new Error("the model is down");
        this.ran.push([build, name, value]);
        return value;
      };
      const step = app.step(name, run, options);
      return ((value, others) => step({ value, ...others })) as Step;
    };
    const refund = define(payer, { effect: "irreversible", approval: true });
    const draft = define("draft", { editable: this.editable });
    const steps = { draft, check: define("check"), refund };
    app.task("job", () => code(steps), { queue: this.queue, pinned: this.pinned });
    const stop = rig.serve(app, { queues: [this.queue] });
    await until(async () => {
      const workers = await rig.client.workers();
      return workers.some((it) => it.build === build && it.queues.includes(this.queue));
    });
    return stop;
  }

  async start(waitsFor: string) {
    const task = await rig.client.startFunction("job", {}, { queue: this.queue });
    await rig.suspended(task.id, waitsFor);
    return task;
  }

  /** Approves a task's refund after `next` has replaced the build that asked for it. */
  async approveOn(first: Code, next: Code, payer?: string) {
    const stop = await this.deploy("v1", first);
    const task = await this.start("refund-1");
    await stop();
    await this.deploy("v2", next, payer);
    await rig.answer(task.id, "refund-1", "approve");
    return task;
  }
}

async function keptCalls(task: string): Promise<string[]> {
  const kept: string[] = [];
  for await (const { data } of rig.client.events(task)) {
    const { change, calls = [] } = data as { change?: string; calls?: string[] };
    if (change === "results_kept") kept.push(...calls);
  }
  return kept.sort();
}

test("a changed prompt keeps its result, and the history says so", async () => {
  const drafting =
    (letter: string): Code =>
    async ({ draft, refund }) => {
      // Long arguments are stored as deltas, which must not rest on a changed call.
      const prompt = letter.repeat(2000);
      const texts = await Promise.all([draft(`${prompt}1`), draft(`${prompt}2`)]);
      await refund(5);
      return [...texts, await draft(`${prompt}3`)].map((text) => text.slice(-2));
    };
  const site = new Deployment();
  const task = await site.approveOn(drafting("a"), drafting("b"));
  expect(await rig.result(task)).toEqual(["a1", "a2", "b3"]);
  expect(site.refunds).toEqual([["v2", "refund", 5]]);
  expect(await keptCalls(task.id)).toEqual(["draft-1", "draft-2"]);
  const { input } = await rig.client.step(task.id, "draft-3");
  expect(input).toEqual({ value: `${"b".repeat(2000)}3` });
});

test.each([{ cents: 200 }, { lines: [] }, { to: "bo" }])(
  "a recorded change applies only to the values that it was made to: %o",
  async (changed) => {
    const billing =
      (changed = {}): Code =>
      async ({ refund }) => {
        const bill = { cents: 100, lines: ["base"], to: "ana", ...changed };
        await runStep("fee", () => {
          bill.cents += 10;
          bill.lines.push("fee");
        });
        await refund(5);
        return bill;
      };
    const task = await new Deployment().approveOn(billing(), billing(changed));
    if ("to" in changed) {
      expect(await rig.result(task)).toEqual({ cents: 110, lines: ["base", "fee"], to: "bo" });
    } else expect((await rig.held(task.id, "main")).hold.message).toMatch(/`fee-1`.*changed bill/);
  },
);

test("a call that is inserted before a finished one is named, and needs a rewind", async () => {
  const paying: Code = async ({ draft, refund }) => refund(await draft(5));
  const site = new Deployment();
  const task = await site.approveOn(paying, async (steps) => {
    await steps.check(5);
    await paying(steps);
  });
  const { hold } = await rig.held(task.id, "main");
  expect(hold.message).toMatch(/^call `draft-1` is recorded, .*; it made `check-1`/);
  expect(hold.answers?.map(({ answer }) => answer)).not.toContain("keep");
});

test.each(["xab", "axb", "bc", "ba"])("the calls %s do not get the results of ab", async (next) => {
  const drafting =
    (prompts: string): Code =>
    async ({ draft, refund }) => {
      for (const prompt of prompts) await draft(prompt);
      await refund(5);
    };
  const site = new Deployment();
  const task = await site.approveOn(drafting("ab"), drafting(next));
  expect((await rig.held(task.id, "main")).hold.message).toContain("changed on replay");
  expect(site.refunds).toEqual([]);
});

const CURRENCY = '`args.currency` was "JPY" and is now "USD"';

test.each([
  ["v1", "refund-1", [], '`args.value` was "lamp"', false],
  ["v1", "refund-1", ["currency"], '`args.value` was "lamp"', false],
  ["v1", "refund-1", ["value"], CURRENCY, true],
  ["failing", "draft-1", ["value"], CURRENCY, false],
])("on %s at %s, only %j can change", async (build, waitsFor, editable, difference, fails) => {
  const pricing =
    (item: string, currency: string): Code =>
    async ({ draft, refund }) => {
      await draft(item, { currency });
      if (fails && item === "desk") throw new Error("the price is implausible");
      await refund(5);
    };
  const site = Object.assign(new Deployment(), { editable });
  const stop = await site.deploy(build, pricing("lamp", "JPY"));
  const task = await site.start(waitsFor);
  await stop();
  await site.deploy("v2", pricing("desk", "USD"));
  const { message } = (await rig.held(task.id, "main")).hold;
  expect(message).toContain(difference);
  expect(message).toContain("`editable`, or run `standfast answer keep --waiting");
  expect(site.ran.filter(([build]) => build === "v2")).toEqual([]);
});

test("a deployment can make a field editable as it changes that field's type", async () => {
  const drafting =
    (value: unknown): Code =>
    async ({ draft, refund }) => {
      await draft(value, { at: new Date(0) });
      return refund(5);
    };
  const site = Object.assign(new Deployment(), { editable: [] as string[] });
  const stop = await site.deploy("v1", drafting("soon"));
  const task = await site.start("refund-1");
  await stop();
  site.editable = ["value"];
  await site.deploy("v2", drafting(new Date(1)));
  await rig.answer(task.id, "refund-1", "approve");
  expect(await rig.result(task)).toBe(5);
});

test.each<[object, string]>([
  [{ editable: "prompt" }, "expected an array"],
  [{ editable: ["prompt"], effect: "idempotent" }, "cannot have it"],
  [{ editable: ["prompt"], approval: true }, "cannot have it"],
])("%j is refused", (options, message) => {
  expect(() => new App().step("ask", () => {}, options)).toThrow(message);
});

test("an open call finishes with its recorded prompt", async () => {
  const drafting =
    (prompt: string): Code =>
    async ({ draft }) => {
      const texts = [await draft(`${prompt.repeat(900)}1`), await draft(`${prompt.repeat(900)}2`)];
      return texts.map((text) => text[0] + text.slice(-1));
    };
  const site = new Deployment();
  const stop = await site.deploy("failing", drafting("a"));
  const task = await site.start("draft-1");
  await stop();
  await site.deploy("v2", drafting("b"));
  expect(await rig.result(task)).toEqual(["a1", "b2"]);
  expect(await keptCalls(task.id)).toEqual(["draft-1"]);
});

test("a pinned task waits for its build", async () => {
  const site = Object.assign(new Deployment(), { pinned: true });
  const task = await site.approveOn(plain, plain);
  expect((await rig.held(task.id, "main")).hold.message).toContain("to which the task is pinned");
  expect(site.refunds).toEqual([]);
});

const plain: Code = async ({ draft, refund }) => refund(await draft(5));

test.each<[string, Code, string?]>([
  ["inserts a check", async ({ draft, check, refund }) => refund(await check(await draft(5)))],
  ["renames the step", plain, "pay_back"],
  ["returns early", ({ draft }) => draft(5)],
  ["throws", () => Promise.reject(new Error("no such setting"))],
])("a build that %s pays nothing, and a rollback continues", async (_, code, payer) => {
  const site = new Deployment();
  const task = await site.approveOn(plain, code, payer);
  expect((await rig.held(task.id, "main")).hold.message).toContain("such as `v1`");
  expect(site.ran).toEqual([["v1", "draft", 5]]);
  await site.deploy("v1", plain);
  await until(async () => (await rig.client.get(task.id)).state === "completed");
  expect(await rig.result(task)).toBe(5);
  expect(site.refunds).toEqual([["v1", "refund", 5]]);
});

test("overlapping builds each run the tasks that they can replay", async () => {
  const site = new Deployment();
  const paying =
    (build: string): Code =>
    async ({ check, refund }) => {
      if (build === "v2") await check(0);
      await waitForSignal("go");
      return refund(build);
    };
  const tasks = [];
  for (const build of ["v1", "v2"]) {
    await site.deploy(build, paying(build));
    for (let n = 0; n < 5; n++) tasks.push(await site.start("signal.go-1"));
  }
  const journals = await Promise.all(tasks.map(({ id }) => rig.client.journal(id)));
  const expected = journals.map(({ entries }) => (entries.length > 0 ? "v2" : "v1"));
  for (const task of tasks) await task.signal("go");
  for (const task of tasks) await rig.answer(task.id, "refund-1", "approve");
  expect(await Promise.all(tasks.map((task) => rig.result(task)))).toEqual(expected);
  expect(site.refunds.sort()).toEqual(expected.sort().map((build) => [build, "refund", build]));
});

test("the default build covers imported files, but not their location", () => {
  const digest = (prompt: string, unused: string) => {
    const folder = mkdtempSync(join(tmpdir(), "standfast-build-"));
    onTestFinished(() => rmSync(folder, { recursive: true }));
    writeFileSync(join(folder, "prompts.cjs"), `exports.prompt = "${prompt}";`);
    writeFileSync(join(folder, "unused.cjs"), unused);
    const main = 'require("./prompts.cjs"); module.exports = (define) => void define(() => 0);';
    writeFileSync(join(folder, "main.cjs"), main);
    const sources = new Sources();
    const define = (code: unknown) => sources.add(code, define);
    createRequire(import.meta.url)(join(folder, "main.cjs"))(define);
    return sources.digest();
  };
  expect(digest("Be kind", "// edited")).toBe(digest("Be kind", ""));
  expect(digest("Be brief", "")).not.toBe(digest("Be kind", ""));
  expect(() => chosenBuild("two words")).toThrow("build: expected 1 to 128 ASCII characters");
});
