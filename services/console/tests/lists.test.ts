// The task list, the inbox, live updates and path prefixes, in a real browser.

import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer, request } from "node:http";
import type { AddressInfo } from "node:net";
import type { Browser, BrowserContext, Page, Route } from "playwright-core";
import {
  afterAll,
  afterEach,
  beforeAll,
  beforeEach,
  expect,
  onTestFinished,
  test,
  vi,
} from "vitest";
import { launchChromium, VIEWPORT } from "./chromium";
import { Server } from "./server";

let server: Server;
let tokens: string[];
let browser: Browser;
let context: BrowserContext;
let page: Page;
/** Errors in the browser's console. Each test leaves this empty. */
let errors: string[];

beforeAll(async () => {
  [{ server, tokens }, browser] = await Promise.all([Server.withUsers("ana"), launchChromium()]);
  context = await browser.newContext({ baseURL: server.url, viewport: VIEWPORT });
  await server.signIn(context);
  context.setDefaultTimeout(20_000);
});

afterAll(async () => {
  await browser?.close();
  await server?.stop();
});

beforeEach(async () => {
  page = await context.newPage();
  errors = [];
  page.on("console", (message) => message.type() === "error" && errors.push(message.text()));
  page.on("pageerror", (error) => errors.push(error.message));
});

afterEach(async () => {
  await Promise.all(context.pages().map((open) => open.close()));
  expect(errors).toEqual([]);
});

const exec = (script: string) => ({ uses: "exec", with: { command: ["sh", "-c", script] } });
const asks = (kind: string, goal: string) => {
  return { kind, goal, steps: [{ id: "pay", ...exec("true"), approval: { says: goal } }] };
};
const button = (name: string) => page.getByRole("button", { name, exact: true });
const row = (text: string) => page.getByRole("row").filter({ hasText: text });
const tab = (name: string) => page.getByRole("link", { name, exact: true });

async function get<T>(path: string): Promise<T> {
  return (await server.fetch(path)).json() as Promise<T>;
}

async function expectAccessible(): Promise<void> {
  const axe = await readFile("node_modules/axe-core/axe.min.js", "utf8");
  const check = `${axe}; axe.run({ runOnly: ["wcag2a", "wcag2aa"] }).then(
    ({ violations }) => violations.map(({ id, nodes }) => id + " " + nodes[0].html))`;
  expect(await page.evaluate(check)).toEqual([]);
}

test("the list shows counts, durations and costs, and keeps its filters in the URL", async () => {
  const costly = { id: "work", ...exec(`echo '{"cost": {"usd": 0.5}}' > "$STANDFAST_OUTCOME"`) };
  await server.submit({ kind: "mixed", goal: "Spend", steps: [costly] });
  await server.submit(asks("mixed", "Ask first"));
  await page.goto("/?kind=mixed");
  await tab("Completed 1").waitFor();
  expect(await page.getByRole("columnheader").allTextContents()).toEqual(
    expect.arrayContaining(["Status", "Task", "Duration", "Cost", "Created"]),
  );
  await expect.poll(() => row("Spend").innerText()).toMatch(/1\/1\s+[\d.]+ m?s\s+\$0.50/);
  await tab("Waiting 1").click();
  await row("Spend").waitFor({ state: "detached" });
  await page.getByLabel("Hold reason").selectOption("approval");
  await page.getByLabel("Search ID").fill("ASK f");
  await page.waitForURL("/?state=waiting&kind=mixed&waiting=approval&text=ASK+f");
  await page.getByLabel("Created").selectOption("1h");
  await tab("All 1").waitFor();
  await page.getByLabel("Created").selectOption("custom");
  await page.getByLabel("To", { exact: true }).fill("2001-02-03");
  await page.getByText("No tasks match these filters").waitFor();
  await tab("Clear filters").click();
  await row("Ask first").waitFor();
  expect(await page.getByLabel("Search ID").inputValue()).toBe("");
});

test("selected tasks are retried and cancelled after a preview", async () => {
  const steps = [{ id: "fix", ...exec(`test -e ${server.folder}/ok`), retry: { max_attempts: 1 } }];
  await server.submit({ kind: "picked", goal: "Broken", steps });
  const waiting = await server.submit(asks("picked", "Waits"));
  await page.goto("/?kind=picked");
  await row("Broken").getByText("blocked", { exact: true }).waitFor();
  await server.submit({ kind: "repair", steps: [{ id: "a", ...exec(`>${server.folder}/ok`) }] });
  await page.getByLabel("Select all shown tasks").check();
  await button("Retry failed steps…").click();
  const dialog = page.getByRole("dialog");
  await dialog.getByText("1 step will run again").waitFor();
  await dialog.getByText("No failed steps").waitFor();
  await expectAccessible();
  await button("Retry 1 task").click();
  await dialog.getByText("Retried 1 of 1 task").waitFor();
  await button("Close").click();
  await row("Broken").getByText("completed").waitFor();

  await page.getByLabel("Select all shown tasks").check();
  await button("Cancel tasks…").click();
  await dialog.getByText("Already finished").waitFor();
  await dialog.getByLabel("Reason").fill("obsolete");
  await button("Cancel 1 task").click();
  await dialog.getByText("Cancelled 1 of 1 task").waitFor();
  expect(await get(`/v1/tasks/${waiting}`)).toMatchObject({ stop: { reason: "obsolete" } });
});

test("all matching tasks are changed, except those that arrive after the preview", async () => {
  const fails = { id: "a", uses: "timer", with: { for: `\${{ input.missing }}` } };
  const plan = { kind: "many", input: { missing: "never" }, steps: [fails] };
  await Promise.all(Array.from({ length: 55 }, () => server.submit(plan)));
  await page.goto("/?kind=many");
  await tab("Blocked 55").waitFor();
  const selectAll = async () => {
    await page.getByLabel("Select all shown tasks").check();
    await button("Select all matching").click();
  };
  await selectAll();
  await button("Retry failed steps…").click();
  await button("Retry 55 tasks").click();
  await page.getByText("Retried 55 of 55 tasks").waitFor();
  await button("Close").click();
  await selectAll();
  await button("Cancel tasks…").click();
  await page.getByText("55 tasks will be cancelled").waitFor();
  const late = await server.submit(asks("many", "Late"));
  await button("Cancel 55 tasks").click();
  await page.getByText("Cancelled 55 of 55 tasks").waitFor();
  expect(await get(`/v1/tasks/${late}`)).toMatchObject({ state: "waiting" });
});

test("the inbox is filtered and answered from the keyboard", async () => {
  const ids: string[] = [];
  for (const goal of ["Refund A", "Refund B", "Refund C"]) {
    ids.push(await server.submit(asks("refund", goal)));
  }
  await page.goto("/inbox?waiting=approval");
  const items = page.getByRole("list", { name: "Inbox items" }).getByRole("link");
  const shows = (name: string) => page.getByRole("article").getByRole("heading", { name });
  await items.first().waitFor();
  await page.keyboard.press("/");
  await page.keyboard.type("refund");
  await page.waitForURL(/text=refund/);
  await expect.poll(() => items.count()).toBe(3);
  await page.keyboard.press("Escape");
  await page.keyboard.press("j");
  await shows("Refund B").first().waitFor();
  await page.keyboard.press("a");
  await page.locator("article input:focus").waitFor();
  await page.keyboard.type("looks ok\n");
  await page.getByText("Select the next item").waitFor();
  await page.keyboard.press("j");
  await shows("Refund C").first().waitFor();
  await expect.poll(() => get(`/v1/tasks/${ids[1]}`)).toMatchObject({ state: "completed" });
  await page.keyboard.press("x");
  await page.locator("article input:focus").waitFor();
  await page.keyboard.press("Escape");
  await page.locator("article form").waitFor({ state: "detached" });
  await server.answer(ids[2] ?? "", "pay", "approve");
  await page.getByText("Already answered by user:local").waitFor();
  await page.keyboard.press("ArrowUp");
  await shows("Refund A").first().waitFor();
  await page.keyboard.press("o");
  await page.waitForURL(`/tasks/${ids[0]}`);
});

test("the inbox accepts a key as soon as it shows its items", async () => {
  for (const goal of ["Quick A", "Quick B"]) await server.submit(asks("quick", goal));
  await page.addInitScript(() => {
    new MutationObserver((_, observer) => {
      if (!document.querySelector("article")) return;
      observer.disconnect();
      document.body.dispatchEvent(new KeyboardEvent("keydown", { key: "j", bubbles: true }));
    }).observe(document, { childList: true, subtree: true });
  });
  await page.goto("/inbox?text=quick");
  await page.getByRole("article").getByRole("heading", { name: "Quick B" }).first().waitFor();
});

test("tabs share one stream of updates, and another takes over from a hidden one", async () => {
  const streams: Page[] = [];
  context.on("request", (sent) => {
    if (sent.url().endsWith("/v1/updates/stream")) streams.push(sent.frame().page());
  });
  await page.goto("/?kind=live");
  await expect.poll(() => streams.length).toBe(1);
  const second = await context.newPage();
  await second.goto("/?kind=live");
  await second.getByText("No tasks match").waitFor();
  await server.submit(asks("live", "First"));
  await Promise.all([page, second].map((it) => it.getByRole("link", { name: "First" }).waitFor()));
  expect(streams.length).toBe(1);
  await page.evaluate(() => {
    Object.defineProperty(document, "hidden", { value: true });
    document.dispatchEvent(new Event("visibilitychange"));
  });
  await expect.poll(() => streams[1] === second).toBe(true);
  await server.submit(asks("live", "Second"));
  await second.getByRole("link", { name: "Second" }).waitFor();
  expect(await row("Second").count()).toBe(0);
});

test("an EventSource stops by itself after the end of a task", async () => {
  const id = await server.submit({ kind: "short", steps: [{ id: "a", ...exec("true") }] });
  await page.goto("/submit");
  const ends = await page.evaluate((id) => {
    const countEnds = (route: string, end: string) =>
      new Promise((resolve) => {
        const source = new EventSource(`/v1/tasks/${id}/${route}`);
        let count = 0;
        source.addEventListener(end, () => ++count > 1 && resolve(count));
        source.onerror = () => source.readyState === source.CLOSED && resolve(count);
      });
    return Promise.all([countEnds("events", "ended"), countEnds("stream", "end")]);
  }, id);
  expect(ends).toEqual([1, 1]);
});

/** Serves the test's server under `/sf/`, and records the requests outside of it. */
async function startProxy(outside: string[]): Promise<string> {
  const { hostname, port } = new URL(server.url);
  const proxy = createServer((incoming, outgoing) => {
    const { method, headers, url = "" } = incoming;
    if (!url.startsWith("/sf/")) {
      outside.push(url);
      return void outgoing.writeHead(404).end();
    }
    const upstream = request({ hostname, port, method, headers, path: url.slice(3) }, (response) =>
      response.pipe(outgoing.writeHead(response.statusCode ?? 502, response.headers)),
    );
    incoming.pipe(upstream).on("error", () => outgoing.destroy());
    outgoing.on("close", () => upstream.destroy());
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  onTestFinished(() => void proxy.close().closeAllConnections());
  return `http://127.0.0.1:${(proxy.address() as AddressInfo).port}/sf`;
}

// The server rewrites the page, so this test needs the binary's own copy of the console.
test("under a path prefix, sign-in, links, reloads and updates stay within it", async () => {
  const [token = ""] = tokens;
  await context.clearCookies();
  const outside: string[] = [];
  const base = await startProxy(outside);
  // One refusal from before the sign-in arrives after it, and must not end the new session.
  const held: Route[] = [];
  await page.route("**/v1/session", (route) => void held.push(route), { times: 1 });
  await page.goto(`${base}/`);
  const late = await vi.waitUntil(() => held[0], 20_000);
  const response = await late.fetch();
  expect(response.status()).toBe(401);
  await page.getByLabel("Token").fill(token);
  await button("Sign in").click();
  await row("Second").waitFor();
  await late.fulfill({ response });
  await page.getByText("user:ana").first().waitFor();
  const cookie = { path: "/sf/v1", httpOnly: true, sameSite: "Strict" };
  expect(await context.cookies()).toMatchObject([cookie]);
  const headers = { Authorization: `Bearer ${token}` };
  const data = asks("proxied", "Behind a proxy");
  const { id } = await (await context.request.post(`${base}/v1/tasks`, { headers, data })).json();
  await tab("Behind a proxy").click();
  await page.waitForURL(`${base}/tasks/${id}`);
  await page.reload();
  await page.getByRole("heading", { level: 1, name: "Behind a proxy" }).waitFor();
  await tab("New task").click();
  await button("Submit").click();
  await page.waitForURL(/\/sf\/tasks\/t/);
  await button("Sign out").click();
  await page.getByLabel("Token").waitFor();
  expect([await context.cookies(), outside]).toEqual([[], []]);
  // Reads that were in flight at sign-out can fail until the page is closed.
  await page.close();
  errors = errors.filter((text) => !text.includes("401"));
});
