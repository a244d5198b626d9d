// A chain of continuations, in a real browser against a real server.

import { expect, onTestFinished, test } from "vitest";
import {
  button,
  dialog,
  expectAccessible,
  page,
  region,
  server,
  taskIs,
  useBrowser,
} from "./browser";
import { startWorker } from "./worker";

useBrowser();

const link = (name: string) => page.locator("header.task").getByRole("link", { name, exact: true });

test("a chain is one job, with its previews and changed requests", async () => {
  onTestFinished(await startWorker(server, "chain.py"));
  const id = await server.submit({ function: "billing", input: { month: 1 } });
  await page.goto(`/tasks/${id}`);
  await taskIs("continued");
  await region("Continuation").waitFor();
  expect(await region("Result").count()).toBe(0);
  await expect
    .poll(
      async () =>
        (await link("Current").getAttribute("title")) !==
        (await link("Next").getAttribute("title")),
      { timeout: 30_000 },
    )
    .toBe(true);
  await link("Current").click();
  await page.getByText("3 · First · Previous").waitFor();
  await page.getByRole("region", { name: /signal/ }).waitFor();
  await expectAccessible();

  await button("Cancel task…").click();
  await dialog().getByText("Detached tasks keep running").click();
  expect(await dialog().getByRole("link").count()).toBe(1);
  await dialog().getByRole("button", { name: "Close" }).last().click();

  await link("First").click();
  await taskIs("continued");
  await button("Rewind").click();
  await dialog()
    .getByText(/Replace +the continuation \S+ and all later generations/)
    .waitFor();
  await dialog()
    .getByText(/Keep +1 side effect of the tasks of/)
    .waitFor();
  await dialog().getByRole("button", { name: "Rewind" }).click();
  await dialog().waitFor({ state: "hidden" });

  await page.goto("/inbox");
  const hold = page.getByRole("region", { name: /effect changed/ });
  await hold.locator("dt:text-is('Already sent') + dd", { hasText: '"cents": 100' }).waitFor();
  await hold.locator("dt:text-is('New request') + dd", { hasText: '"cents": 200' }).waitFor();
  await page.goto("/");
  const generations = page.getByRole("row").filter({ hasText: /Generation \d/ });
  await expect.poll(() => generations.count()).toBe(1);
});
