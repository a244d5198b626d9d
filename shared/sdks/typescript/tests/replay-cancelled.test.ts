// Calls that are cancelled before they are sent. They have no record, only a gap in the IDs.

import { stat } from "node:fs/promises";
import { describe, expect, test } from "vitest";
import { App, continueAsNew, sleep, waitForSignal } from "../src/index.js";
import { after, crashAtEveryBoundary, replay, runTask } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";

const rig = new FunctionRig();
const UNCACHED = { cache: { functions: 0 } };
const ABORTS = ["before", "at once", "after the next", "after all", "in reverse"] as const;

interface Program {
  /** Each letter is a call with that argument. The calls in upper case are cancelled. */
  shape: string;
  /** Whether I/O comes earlier, after which calls are matched by their arguments. */
  followsIo: boolean;
  abort: (typeof ABORTS)[number];
}

const isCancelled = (letter: string) => letter !== letter.toLowerCase();
const SHAPES = [2, 3].flatMap(words).filter((it) => /^a/i.test(it) && isCancelled(it));

function words(length: number): string[] {
  return length === 0 ? [""] : words(length - 1).flatMap((it) => [..."aAbB"].map((c) => it + c));
}

/** Returns code that reports the order of its events, and the step behind each result. */
function interpreter(app: App) {
  const work = app.step("work", (_: { letter: string }, { step }) => step);
  return async ({ shape, followsIo, abort }: Program) => {
    if (followsIo) await stat(".").then(() => sleep(2));
    const order: (number | "nap")[] = [];
    const cancels: (() => void)[] = [];
    const nap = sleep(1).then(() => order.push("nap"));
    const calls = [...shape].map((letter, index) => {
      const controller = new AbortController();
      const cancel = () => isCancelled(letter) && controller.abort();
      if (abort === "before") cancel();
      const call = work({ letter: letter.toLowerCase() }, { signal: controller.signal });
      if (abort === "at once") cancel();
      if (abort === "after the next") cancels.at(-1)?.();
      cancels.push(cancel);
      return call.catch(() => order.push(index) && null);
    });
    for (const cancel of abort === "in reverse" ? cancels.reverse() : cancels) cancel();
    const results = await Promise.all(calls);
    await nap;
    results.push(await work({ letter: "a" }));
    return { order, results };
  };
}

function expected({ shape, abort }: Program) {
  const cancelled = [...shape].flatMap((it, index) => (isCancelled(it) ? [index] : []));
  return {
    order: [...(abort === "in reverse" ? cancelled.reverse() : cancelled), "nap"],
    results: [...shape, "a"].map((it, index) => (isCancelled(it) ? null : `work-${index + 1}`)),
  };
}

describe.each([true, false])("after I/O: %s", (followsIo) => {
  test.each(ABORTS)(
    "a replay repeats the results and their order when calls are cancelled %s",
    async (abort) => {
      const app = new App();
      const job = app.task("job", interpreter(app));
      for (const shape of SHAPES) {
        const program = { shape, followsIo, abort };
        const { output, journal } = await (shape.length > 2 ? runTask : crashAtEveryBoundary)(
          job,
          program,
        );
        expect(output, shape).toEqual(expected(program));
        expect(await replay(job, journal), shape).toMatchObject({ output });
      }
    },
  );

  test("a call that was sent keeps its record beside identical ones that were not", async () => {
    const job = new App().task("job", async (letters: { shape: string }) => {
      if (followsIo) await stat(".").then(() => sleep(2));
      const [early, late] = [new AbortController(), new AbortController()];
      const order: unknown[] = [];
      const signals: Record<string, AbortSignal> = { e: early.signal, l: late.signal };
      const naps = [...letters.shape].map((letter, index) =>
        sleep("1h", { signal: signals[letter] }).catch(() => order.push(index)),
      );
      early.abort();
      order.push(await waitForSignal("go"));
      late.abort();
      await Promise.all(naps);
      return order;
    });
    for (const shape of ["el", "le", "eln", "enl", "len", "lne", "nel", "nle"]) {
      const scenario = { signals: { go: [after("1m", "go")] } };
      const { output } = await crashAtEveryBoundary(job, { shape }, scenario);
      expect(output, shape).toEqual([shape.indexOf("e"), "go", shape.indexOf("l")]);
    }
  });

  const program = { shape: "aAa", followsIo, abort: "after all" } as const;

  test("a child task and a continuation replay", async () => {
    const app = rig.app();
    const run = interpreter(app);
    const child = app.task(`child-${followsIo}`, async () => {
      const outcome = await run(program);
      await sleep(200);
      return outcome;
    });
    const job = app.task(`parent-${followsIo}`, async ({ first }: { first?: unknown }) => {
      if (!first) return continueAsNew({ first: await child() });
      const outcome = await run(program);
      await sleep(200);
      return [first, outcome];
    });
    rig.serve(app, UNCACHED);
    expect(await rig.result(await job.start({}))).toEqual([expected(program), expected(program)]);
  });

  test("a rewind replays, and so does a deployment with more I/O", async () => {
    const deploy = (hasMoreIo: boolean) => {
      const app = rig.app();
      const run = interpreter(app);
      const job = app.task(`deployed-${followsIo}`, async () => {
        if (hasMoreIo && followsIo) await Promise.all([stat("."), stat(".")]);
        const outcome = await run(program);
        await waitForSignal("go");
        return outcome;
      });
      return { job, stop: rig.serve(app, UNCACHED) };
    };
    const { job, stop } = deploy(false);
    const task = await job.start();
    await rig.suspended(task.id, "signal.go-1");
    await rig.rewind(task.id, { to: "work-1" });
    await rig.suspended(task.id, "signal.go-1");
    await stop();
    deploy(true);
    await task.signal("go");
    expect(await rig.result(task)).toEqual(expected(program));
  });
});
