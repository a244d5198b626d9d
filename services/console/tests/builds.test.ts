// Builds and identical holds after a deployment, in a real browser against a real server.

import { expect, onTestFinished, test } from "vitest";
import { button, dialog, expectAccessible, page, region, server, useBrowser } from "./browser";
import { startWorker } from "./worker";

useBrowser();

test("an old build shows its tasks, and the inbox moves them together", async () => {
  const stopOld = await startWorker(server, "release.py", "v1");
  onTestFinished(stopOld);
  for (let n = 0; n < 3; n++) await server.submit({ function: "order" });
  await page.goto("/workers");
  const row = (build: string) => region("Builds").getByRole("row", { name: build });
  await row("v1").getByRole("button").getByText("3").waitFor();
  onTestFinished(await startWorker(server, "release.py", "v2"));
  await row("v1").getByText("Draining").waitFor();
  await button("Tasks on v1").click();
  await page.getByText("v2: signal.paid-1 is open").first().waitFor();
  await expectAccessible();

  await stopOld();
  await page.goto("/inbox");
  await page.getByText("3 tasks have this hold").waitFor();
  const steps = [{ id: "a", uses: "exec", with: { command: ["true"] }, approval: true }];
  await server.submit({ kind: "newer", steps });
  const items = page.getByRole("list", { name: "Inbox items" }).getByRole("link");
  const titles = () => items.locator(".inbox-title").allTextContents();
  await expect.poll(titles, { timeout: 30_000 }).toEqual(["newer", "3 tasks of order"]);
  await expectAccessible();
  await button("Rewind all to signal.paid-1").click();
  await dialog().getByRole("button", { name: "Resolve 3 tasks" }).click();
  await dialog().getByText("Resolved 3 of 3 tasks").waitFor();
  await button("Close").click();
  await expect.poll(titles, { timeout: 30_000 }).toEqual(["newer"]);
});
