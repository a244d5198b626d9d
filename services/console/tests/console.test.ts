// What people do in the console, in a real browser against a real server.

import { readFile } from "node:fs/promises";
import { resolve } from "node:path";
import {
  type Browser,
  type BrowserContext,
  chromium,
  type Locator,
  type Page,
} from "playwright-core";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import { Server } from "./server";

const MARKUP = '<img src=x onerror="alert(1)"><script>alert(2)</script> **bold** {{ 1 }}';
const FIRST_VIEW_MAX = 150 * 1024;

let server: Server;
let browser: Browser;
let context: BrowserContext;
let page: Page;
/** Whatever the browser complains about; each test leaves it empty. */
let complaints: string[];

beforeAll(async () => {
  server = await Server.start();
  const executablePath = process.env.STANDFAST_TEST_CHROMIUM ?? "/usr/bin/chromium";
  // In containers the tests run as root, where Chromium has no sandbox of its own.
  browser = await chromium.launch({ executablePath, args: ["--no-sandbox"] });
});

afterAll(async () => {
  await browser?.close();
  await server?.stop();
});

beforeEach(async () => {
  context = await browser.newContext({ baseURL: server.url });
  context.setDefaultTimeout(10_000);
  page = await context.newPage();
  complaints = [];
  page.on("console", (message) => {
    // What a step asks can be answered before the page has read it, which the browser reports.
    if (message.location().url.endsWith("/question")) return;
    if (["error", "warning"].includes(message.type())) complaints.push(message.text());
  });
  page.on("pageerror", (error) => complaints.push(error.message));
  page.on("dialog", (dialog) => complaints.push(`a script ran: ${dialog.message()}`));
});

afterEach(async () => {
  await context.close();
  expect(complaints).toEqual([]);
});

const asks = (text: string) => ({
  kind: "publish",
  goal: text,
  labels: { source: "test" },
  steps: [
    {
      id: "publish",
      uses: "exec",
      with: { command: ["echo", text] },
      approval: { says: text, uncertain: text },
    },
    { id: "after", uses: "exec", needs: ["publish"], with: { command: ["echo", "sent"] } },
  ],
});

const button = (name: string) => page.getByRole("button", { name, exact: true });

async function confirm(within: Locator, name: string): Promise<void> {
  await within.getByRole("button", { name }).click();
  await page.getByRole("dialog").getByRole("button", { name }).click();
}

test("a faulty plan keeps its text and names each fault", async () => {
  await page.goto("/submit");
  await page
    .getByLabel("Plan (YAML or JSON)")
    .fill("kind: x\nsteps: [{id: a, uses: exec, wth: {}}]");
  await button("Submit").click();
  await page.getByRole("alert").getByText("/steps/0/wth").waitFor();
  expect(await page.getByLabel("Plan (YAML or JSON)").inputValue()).toContain("wth");
  expect(complaints.splice(0)).toEqual([expect.stringContaining("422")]);
});

test("text from tasks stays text, and an approval from the inbox lets the step run", async () => {
  const id = await server.submit(asks(MARKUP));
  await page.goto("/inbox");
  const item = page.getByRole("article").filter({ has: page.getByText(id) });
  await item.getByText(MARKUP).first().waitFor();
  await item.getByRole("button", { name: "Approve", exact: true }).click();
  await item.getByText(`standfast answer ${id}/publish approve`).waitFor();
  await item.getByRole("button", { name: "Confirm: approve" }).click();
  await item.waitFor({ state: "detached" });
  await page.goto(`/tasks/${id}?step=publish`);
  await page.locator("header .state", { hasText: "completed" }).waitFor();
  await page.locator(".log", { hasText: MARKUP }).waitFor();
  expect(await page.locator("img, main script").count()).toBe(0);
});

const exec = (id: string, script: string) => {
  return { id, uses: "exec", with: { command: ["sh", "-c", script] } };
};

test("failures of many tasks run again", async () => {
  const broken = { ...exec("only", "exit 1"), retry: { max_attempts: 1 } };
  for (const _ of [1, 2]) await server.submit({ kind: "broken", steps: [broken] });
  await page.goto("/?kind=broken&state=blocked");
  await expect.poll(() => page.locator(".tasks li").count()).toBe(2);
  await button("Retry failed steps").click();
  const dialog = page.getByRole("dialog");
  await dialog.getByText("2 steps in 2 tasks").waitFor();
  await dialog.getByRole("button", { name: "Retry" }).click();
  await dialog.getByText("Retried 2 of 2 tasks").waitFor();
  await dialog.getByRole("button", { name: "Close" }).click();
});

/** A step that says what it has cost. */
const costs = (cost: object, id = "work") => ({
  id,
  uses: "exec",
  with: { command: ["sh", "-c", 'echo "$0" > "$STANDFAST_OUTCOME"', JSON.stringify({ cost })] },
});

test("a task at a limit goes on when somebody grants more in the inbox", async () => {
  const steps = [costs({ calls: 3 }), { ...costs({ calls: 1 }, "more"), needs: ["work"] }];
  const lease = { limits: { calls: { limit: 3 } } };
  const estimated = steps.map((step) => ({ ...step, cost: { estimate: { calls: 1 } } }));
  const id = await server.submit({ kind: "calls", lease, steps: estimated });
  await page.goto("/inbox");
  const item = page.getByRole("article").filter({ has: page.getByText(id) });
  await item.getByText("`grant` raises the limit to 6").waitFor();
  await item.getByRole("button", { name: "Grant" }).click();
  await item.getByText("raises the limit as described").waitFor();
  await item.getByRole("button", { name: "Confirm: grant" }).click();
  await item.waitFor({ state: "detached" });
  await page.goto(`/tasks/${id}`);
  await page.locator("header .state", { hasText: "completed" }).waitFor();
});

test("the report sums up what tasks of a kind have come to, over a chosen time", async () => {
  const fails = { id: "fails", uses: "exec", with: { command: ["false"] }, on_failure: "fail" };
  const done = await server.submit({ kind: "summed", steps: [costs({ usd: 0.5 })] });
  await server.submit({ kind: "summed", steps: [{ ...fails, retry: { max_attempts: 1 } }] });
  await page.goto(`/tasks/${done}`);
  await page.locator("header .state", { hasText: "completed" }).waitFor();
  await page.getByRole("link", { name: "Report" }).click();
  const row = page.getByRole("row", { name: /^summed/ });
  await expect
    .poll(async () => {
      await page.reload();
      return row.innerText();
    })
    .toMatch(/^summed\s+1\s+1\s+0\s+0\s+\$0.50\s+\$0.50\s+50%/);
  await page.getByLabel("Submitted until").fill("2001-02-03");
  await page.getByText("No tasks were submitted in this period.").waitFor();
  expect(page.url()).toContain("to=2001-02-03");
});

test("the list is filtered by its address", async () => {
  const id = await server.submit(asks("one that waits"));
  const timer = await server.submit({
    kind: "timer",
    steps: [{ id: "wait", uses: "timer", with: { for: "1h" } }],
  });
  await page.goto("/?waiting=approval");
  await page.getByRole("link", { name: id }).waitFor();
  expect(await page.getByRole("link", { name: timer }).count()).toBe(0);
  await page.getByLabel("Hold reason").selectOption("timer");
  await page.waitForURL("**/?waiting=timer");
  await page.getByRole("link", { name: timer }).waitFor();
  expect(await page.getByRole("link", { name: id }).count()).toBe(0);
  await page.goto("/");
  await page.getByLabel("Search ID").fill("ONE that");
  await page.getByLabel("Search ID").press("Enter");
  await page.waitForURL("**/?text=ONE+that");
  await page.getByRole("link", { name: timer }).waitFor({ state: "detached" });
  await page.getByRole("link", { name: id }).waitFor();
});

test("a queue shows what waits in it, and how its attempts have ended", async () => {
  const fails = { id: "fails", uses: "exec", with: { command: ["false"] } };
  await server.submit({ kind: "fails", steps: [{ ...fails, retry: { max_attempts: 1 } }] });
  // More than the worker runs at once.
  const steps = Array.from({ length: 40 }, (_, at) => ({
    id: `sleep-${at}`,
    uses: "exec",
    with: { command: ["sleep", "600"] },
  }));
  const busy = await server.submit({ kind: "busy", steps });
  await page.goto("/workers");
  const queue = page.locator(".queues li", { has: page.getByRole("heading", { name: "default" }) });
  await queue.getByText(/[1-9]\d* ready, longest wait/).waitFor();
  await queue.getByText(/[1-9]\d* attempts? failed in the last hour/).waitFor();
  await queue.locator(".failed rect").first().waitFor({ state: "attached" });
  await server.post(`/v1/tasks/${busy}/stop`, {});
});

test("a limit shows its holder, and a queue can be paused", async () => {
  const step = {
    uses: "exec",
    with: { command: ["sleep", "600"] },
    concurrency: { key: "db", max: 1 },
  };
  const steps = ["one", "two"].map((id) => ({ id, ...step }));
  const id = await server.submit({ kind: "limited", steps });
  await server.post("/v1/queues/default", { max_depth: 100_000 });
  await expect
    .poll(async () => (await fetch(`${server.url}/v1/limits`)).text(), { timeout: 10_000 })
    .toContain('"waiting":1');
  await page.goto("/workers");
  await page
    .getByRole("row", { name: /^db concurrency 1 at a time 1 1/ })
    .getByRole("link", { name: id })
    .waitFor();
  const queue = page.locator(".queues li", { has: page.getByRole("heading", { name: "default" }) });
  await queue.getByText("1 throttled, maximum depth 100000").waitFor();
  await confirm(queue, "Pause");
  await queue.locator(".state-paused").waitFor();
  await confirm(queue, "Resume");
  await queue.locator(".state-paused").waitFor({ state: "detached" });
  await server.post(`/v1/tasks/${id}/stop`, {});
});

test("a schedule is paused, resumed and run", async () => {
  const plan = { kind: "yearly", steps: [costs({})] };
  await server.post(
    "/v1/schedules/new-year",
    { cron: "0 0 1 1 *", timezone: "Asia/Tokyo", plan },
    "PUT",
  );
  await page.goto("/tasks/schedules");
  const row = page.getByRole("row", { name: /^new-year/ });
  await confirm(row, "Pause");
  await row.locator(".state-paused").waitFor();
  await confirm(row, "Resume");
  await row.getByText(/-01-01 00:00:00 \+09:00/).waitFor();
  await confirm(row, "Run now");
  await page.locator("header .state", { hasText: "completed" }).waitFor();
});

test("no page has a serious fault of accessibility", async () => {
  const id = await server.submit({ ...asks("look at me"), lease: { limits: { usd: 2 } } });
  const axe = await readFile(resolve("node_modules/axe-core/axe.min.js"), "utf8");
  for (const colorScheme of ["light", "dark"] as const) {
    await page.emulateMedia({ colorScheme });
    const others = ["/inbox", "/workers", "/tasks/report", "/tasks/schedules", "/submit"];
    for (const path of ["/", `/tasks/${id}?step=publish`, ...others]) {
      await page.goto(path);
      await page.getByRole("heading", { level: 1 }).waitFor();
      await page.getByText(/^(Loading)?…$/).waitFor({ state: "detached" });
      const faults = await page.evaluate(`${axe}; axe.run({ runOnly: ["wcag2a", "wcag2aa"] }).then(
        ({ violations }) => violations.map(({ id, nodes }) => id + " " + nodes[0].html))`);
      expect(faults, `${path}, ${colorScheme}`).toEqual([]);
    }
  }
});

test("the first view is small, however many tasks there are", async () => {
  const plan = { kind: "one-of-many", steps: [{ ...costs({}), if: "false" }] };
  const many = { each: Array.from({ length: 300 }, (_, at) => at), plan };
  const steps = [{ id: "many", uses: "task", join: "none", with: many }];
  const id = await server.submit({ kind: "many", steps });
  await page.goto(`/tasks/${id}`);
  await page.locator("header .state", { hasText: "completed" }).waitFor();
  let bytes = 0;
  page.on("requestfinished", async (request) => {
    const { responseBodySize, responseHeadersSize } = await request.sizes();
    bytes += responseBodySize + responseHeadersSize;
  });
  await page.goto("/", { waitUntil: "networkidle" });
  expect(bytes).toBeGreaterThan(1024);
  expect(bytes).toBeLessThan(FIRST_VIEW_MAX);
});

test("once there are tokens, people sign in with one that no script can read", async () => {
  const closed = await server.restartWithToken();
  server = closed.server;
  await page.goto(server.url);
  await page.getByLabel("Token").fill(closed.token);
  await button("Sign in").click();
  await page.getByText("user:ana").waitFor();
  expect(await page.evaluate("document.cookie")).toBe("");
  expect((await context.cookies()).map(({ httpOnly, sameSite }) => [httpOnly, sameSite])).toEqual([
    [true, "Strict"],
  ]);
  await button("Sign out").click();
  await page.getByLabel("Token").waitFor();
  complaints = complaints.filter((text) => !text.includes("401"));
});
