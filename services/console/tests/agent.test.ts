// Debugging a real Pydantic AI agent in the browser. agent.py describes how the tests control it.

import { rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import {
  button,
  dialog,
  expectAccessible,
  openTab,
  page,
  region,
  row,
  server,
  taskIs,
  useBrowser,
} from "./browser";
import { startWorker } from "./worker";

const FIRST_VIEW_BYTES_MAX = 200 * 1024;

let stopWorker: (() => Promise<void>) | undefined;

useBrowser();

beforeAll(async () => {
  stopWorker = await startWorker(server, "agent.py");
});

afterAll(() => stopWorker?.());

const file = (name: string) => join(server.folder, name);

function start(issue: string): Promise<string> {
  return server.submit({ function: "fix_issue", input: { issue }, goal: issue });
}

test("an agent streams, is approved, and is forked and compared", async () => {
  await writeFile(file("pause"), "");
  const id = await start("Trailing dash");
  await page.goto(`/tasks/${id}`);
  await region("Activity").getByText("I will read the function").waitFor();
  await row("model-1").click();
  const reply = page.locator(".message.reply");
  await expect.poll(() => reply.locator("p").textContent()).toBe("I will read the function");
  await rm(file("pause"));
  await reply.getByText("I will read the function and run its tests first.").waitFor();

  const approval = region("push-1: approval");
  await approval.locator(".line.removed").getByText("return words").waitFor();
  await approval.locator(".line.added").getByText('return words.strip("-")').waitFor();
  await approval.getByText("Changes by edit_file-1").waitFor();
  await button("Approve").click();
  await page.getByLabel("Also approve later calls of push").check();
  await page.getByText(`standfast approve ${id}/push-1 --always`).waitFor();
  await expectAccessible();
  await button("Confirm: approve").click();
  // The second push completes under the standing approval.
  await region("Result").getByText("Fixed the trailing dash in slugify.").waitFor();
  await page
    .locator("header.task")
    .getByText(/^\$0\.0\d+ of \$0\.50$/)
    .waitFor();
  await row("push-1").locator(".bar.held").waitFor();

  await row("model-2").click();
  const conversation = page.locator(".conversation");
  await expect
    .poll(() => conversation.locator(".message").allTextContents())
    .toEqual([
      "UserTrailing dash",
      expect.stringMatching(/^Assistant.*I will read.*Call read_file.*Call run_tests/s),
      expect.stringMatching(/^Result read_file-1 import re/),
      expect.stringMatching(/^Result run_tests-1 .*"failed": 1/s),
      expect.stringMatching(/^Assistant.*never trims it.*Call edit_file/s),
    ]);
  await page.keyboard.press("ArrowDown");
  await region("Step edit_file-1").locator(".line.added").getByText("words.strip").waitFor();
  await row("run_tests-2").click();
  await page.locator(".log", { hasText: "12 passed" }).waitFor();
  await row("lint-1").click();
  await region("Step lint-1").getByRole("link", { name: "Open in child task" }).waitFor();
  await openTab("Side effects");
  await page
    .getByRole("row", { name: /^push-2 confirmed/ })
    .getByText("release/2.4")
    .first()
    .waitFor();

  await openTab("Trace");
  await row("push-2").click();
  await writeFile(file("summary"), "Pushed to both branches.");
  await button("Fork from here").click();
  await dialog().getByText(`standfast fork ${id} --from push-2`).waitFor();
  await dialog().getByRole("button", { name: "Fork" }).click();
  await region("Result").getByText("Pushed to both branches.").waitFor();
  await openTab("Compare");
  await page.getByRole("heading", { name: "Diverges at model-6" }).waitFor();
  await page.getByText("The fork inherits 13 steps, up to push-2.").waitFor();
  await page.getByText(/\+ \$0\.0\d+ paid by the source/).waitFor();
  await expect
    .poll(() => page.locator(".differs .reply p").allTextContents())
    .toEqual(["Fixed the trailing dash in slugify.", "Pushed to both branches."]);
  await expectAccessible();
});

test("a failed step's traceback is one click from the list, and a rewind recovers", async () => {
  await writeFile(file("broken"), "");
  await start("Empty titles");
  await page.goto("/");
  await page.getByRole("link", { name: "Empty titles" }).click();
  const failure = region("main: failures");
  await failure.getByText(/agent\.py", line \d+, in read_file\s+return files\[path\]/).waitFor();
  expect(await failure.textContent()).not.toContain("site-packages");
  await failure
    .getByRole("button", { name: /Show \d+ library frames/ })
    .first()
    .click();
  await failure.getByText("site-packages/pydantic_ai").waitFor();
  await row("run_tests-1").getByRole("img", { name: "succeeded" }).waitFor();

  await page.setViewportSize({ width: 390, height: 844 });
  await row("model-1").click();
  await rm(file("broken"));
  await button("Rewind to here").click();
  await dialog().getByText("Withdraw model-1, read_file-1, run_tests-1").waitFor();
  await dialog().getByRole("button", { name: "Rewind to here" }).click();
  await button("Attempt 2").waitFor();
  await page.getByRole("link", { name: "Close the step" }).click();
  await region("push-1: approval").waitFor();
  await taskIs("waiting");
  expect(await page.evaluate("document.documentElement.scrollWidth")).toBe(390);

  // The first view of the largest page, without the browser's cache.
  const session = await page.context().newCDPSession(page);
  await session.send("Network.enable");
  await session.send("Network.setCacheDisabled", { cacheDisabled: true });
  let bytes = 0;
  session.on("Network.loadingFinished", ({ encodedDataLength }) => {
    bytes += encodedDataLength;
  });
  await page.goto(`${page.url()}?step=model-2`);
  await page.locator(".reply .markdown strong").waitFor();
  await page.locator(".evidence .line").first().waitFor();
  expect(bytes).toBeGreaterThan(50 * 1024);
  expect(bytes).toBeLessThan(FIRST_VIEW_BYTES_MAX);
});
