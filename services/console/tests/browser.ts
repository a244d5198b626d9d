// Runs a server and a browser for a test file, and opens a page for each test.

import { readFile } from "node:fs/promises";
import type { Browser, Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, beforeEach, expect } from "vitest";
import { launchChromium, VIEWPORT } from "./chromium";
import { Server } from "./server";

export let server: Server;
export let page: Page;
/** Errors and warnings in the browser's console. Each test must leave this empty. */
export const errors: string[] = [];

export function useBrowser(): void {
  let browser: Browser;
  beforeAll(async () => {
    [server, browser] = await Promise.all([Server.start(), launchChromium()]);
  });
  afterAll(async () => {
    await browser?.close();
    await server?.stop();
  });
  beforeEach(async () => {
    page = await browser.newPage({ baseURL: server.url, viewport: VIEWPORT });
    await server.signIn(page.context());
    page.setDefaultTimeout(30_000);
    page.on("console", (message) => {
      // A question can be answered before the page has read it, which the browser reports.
      if (message.location().url.endsWith("/question")) return;
      if (["error", "warning"].includes(message.type())) errors.push(message.text());
    });
    page.on("pageerror", (error) => errors.push(error.message));
    page.on("dialog", (dialog) => errors.push(`a script ran: ${dialog.message()}`));
  });
  afterEach(async () => {
    await page.close();
    expect(errors.splice(0)).toEqual([]);
  });
}

export const button = (name: string) => page.getByRole("button", { name, exact: true });
export const region = (name: string) => page.getByRole("region", { name, exact: true });
export const dialog = () => page.getByRole("dialog");

export function openTab(name: string): Promise<void> {
  return page.getByRole("navigation", { name: "Task views" }).getByText(name).click();
}

export function taskIs(state: string): Promise<void> {
  return page.locator("header.task .state", { hasText: state }).waitFor();
}

/** Returns a step's row in the trace. */
export function row(step: string) {
  return page.locator(".trace .row").filter({ hasText: new RegExp(`^${step} `) });
}

/** Checks a page with axe, in the light and dark schemes. */
export async function expectAccessible(shown = page): Promise<void> {
  await shown.evaluate(await readFile("node_modules/axe-core/axe.min.js", "utf8"));
  for (const colorScheme of ["light", "dark"] as const) {
    await shown.emulateMedia({ colorScheme });
    // Only contrast depends on the scheme.
    const runOnly = colorScheme === "light" ? '["wcag2a", "wcag2aa"]' : '["color-contrast"]';
    const violations = await shown.evaluate(`axe.run({ runOnly: ${runOnly} }).then(
      ({ violations }) => violations.map(({ id, nodes }) => id + " " + nodes[0].html))`);
    expect(violations, colorScheme).toEqual([]);
  }
}
