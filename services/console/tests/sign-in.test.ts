// The sign-in link, in a real browser against a real server.

import { beforeEach, expect, test } from "vitest";
import { button, errors, expectAccessible, page, server, useBrowser } from "./browser";

useBrowser();
beforeEach(() => page.context().clearCookies());

const signedIn = () => page.locator(".principal", { hasText: "user:local" }).waitFor();

/** Returns the URLs that the tab's Back and Forward buttons can reach. */
async function history(): Promise<string> {
  const session = await page.context().newCDPSession(page);
  const { entries } = await session.send("Page.getNavigationHistory");
  return entries.map(({ url }) => url).join(" ");
}

test("a link signs in, and its token is removed before it is used", async () => {
  const addresses: string[] = [];
  page.on("request", (it) => it.url().includes("/v1/") && addresses.push(page.url(), it.url()));
  await page.goto(`/?state=waiting#token=${server.token}`);
  await signedIn();
  expect(page.url()).toBe(`${server.url}/?state=waiting`);
  expect(addresses.join(" ") + (await history())).not.toContain(server.token);
  await page.reload();
  await signedIn();
});

test("without a session, the page points to the link, which also works in that tab", async () => {
  await page.goto("/");
  await page.getByText("Open the link that standfast dev printed").waitFor();
  await page.goto("/#token=outdated");
  await page.getByRole("alert").getByText("This token is not valid").waitFor();
  await expectAccessible();
  await page.goto(`/#token=${server.token}`);
  await signedIn();
  expect(await history()).not.toContain("token=");
  await button("Sign out").click();
  await page.getByLabel("Token").waitFor();
  // Reads that were in flight at sign-out can fail until the page is closed.
  await page.close();
  expect(errors.splice(0).filter((text) => !text.includes("401"))).toEqual([]);
});
