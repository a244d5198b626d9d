// When a worker restores and saves a workspace around a handler, and the test kit's version.

import { existsSync, readdirSync, truncateSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { App, type Attempt, type Plan, runStep } from "../src/index.js";
import { crashAtEveryBoundary, runHandler } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";

const rig = new FunctionRig();
const listing = (_: unknown, attempt: Attempt) => readdirSync(attempt.workspace).sort();

/** Defines a task whose parallel closures each fail once, after they have written a file. */
function editing(app: App) {
  const options = { workspace: true, retry: { max_attempts: 2, backoff: "1ms" } };
  const write = (name: string) => {
    const closure = ({ workspace, number }: Attempt) => {
      writeFileSync(join(workspace, name + number), "");
      if (number === 1) throw new Error("reset");
    };
    return runStep("write", closure, options);
  };
  const list = app.step("list", listing, options);
  return app.task("edit", async () => {
    await Promise.all(["a", "b", "c"].map(write));
    return list({});
  });
}

test("parallel closures take turns, and share the files of successful attempts", async () => {
  const app = rig.app();
  const edit = editing(app);
  rig.serve(app);
  expect(await rig.result(edit.start())).toEqual(["a2", "b2", "c2"]);
});

test("a declared effect saves its files, and is recorded even if that fails", async () => {
  let pushes = 0;
  await rig.work({
    listing,
    push({ bytes }: { bytes: number }, { workspace }) {
      pushes++;
      writeFileSync(join(workspace, "sparse"), "");
      truncateSync(join(workspace, "sparse"), bytes);
    },
  });
  const effect = { class: "irreversible" };
  const plan = (bytes: number): Plan => ({
    kind: "files",
    steps: [
      { id: "push", uses: "push", args: { bytes }, workspace: true, effect },
      { id: "list", uses: "listing", workspace: true, needs: ["push"] },
    ],
  });
  expect(await rig.result(rig.client.startPlan(plan(1)))).toEqual(["sparse"]);
  const task = await rig.client.startPlan(plan(2 ** 30));
  await expect(rig.result(task)).rejects.toThrow(/effect happened.*not saved.*sparse/);
  await rig.answer(task.id, "push", "retry");
  expect(await rig.result(task)).toEqual([]);
  expect(pushes).toBe(2);
});

test("the test kit provides a temporary directory", async () => {
  expect((await crashAtEveryBoundary(editing(new App()))).output).toEqual(["a2", "b2", "c2"]);
  const { output } = await runHandler((_, attempt) => attempt.workspace);
  expect(existsSync(output)).toBe(false);
  expect((await runHandler(listing, {}, { workspace: "src" })).output).toContain("index.ts");
  await expect(new App().step("plain", listing)({})).rejects.toThrow("set `workspace: true`");
});
