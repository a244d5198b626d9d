// The inbox's answers, and the pages for workers, schedules, reports and submission.

import type { Locator } from "playwright-core";
import { expect, test } from "vitest";
import { button, errors, expectAccessible, page, server, useBrowser } from "./browser";

const MARKUP = '<img src=x onerror="alert(1)"><script>alert(2)</script> **bold** {{ 1 }}';
const FIRST_VIEW_MAX = 150 * 1024;

useBrowser();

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

const queueCard = () =>
  page.getByRole("listitem").filter({ has: page.getByRole("heading", { name: "default" }) });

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
  expect(errors.splice(0)).toEqual([expect.stringContaining("422")]);
});

test("text from tasks stays text, and an approval from the inbox lets the step run", async () => {
  const id = await server.submit(asks(MARKUP));
  await page.goto(`/inbox?text=${id}`);
  const item = page.getByRole("article").filter({ has: page.getByText(id) });
  await item.getByText(MARKUP).first().waitFor();
  await item.getByRole("button", { name: "Approve", exact: true }).click();
  await item.getByText(`standfast answer ${id}/publish approve`).waitFor();
  await item.getByRole("button", { name: "Confirm: approve" }).click();
  await item.waitFor({ state: "detached" });
  await page.goto(`/tasks/${id}?step=publish`);
  await page.locator("header .state", { hasText: "completed" }).waitFor();
  await page.locator(".log", { hasText: MARKUP }).waitFor();
  expect(await page.locator("main :is(img, script)").count()).toBe(0);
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
  await page.goto(`/inbox?text=${id}`);
  const item = page.getByRole("article").filter({ has: page.getByText(id) });
  await item.getByText("grant raises the limit to 6").locator("code:text-is('grant')").waitFor();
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
  const queue = queueCard();
  await queue.getByText(/^Ready[1-9]\d*Longest wait\d/).waitFor();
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
    .poll(async () => (await server.fetch("/v1/limits")).text(), { timeout: 10_000 })
    .toContain('"waiting":1');
  await page.goto("/workers");
  await page
    .getByRole("row", { name: /^db concurrency 1 at a time 1 1/ })
    .getByRole("link", { name: id })
    .waitFor();
  const queue = queueCard();
  await queue.getByText(/of 100000.*Throttled1/).waitFor();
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
  await server.submit(asks("look at me"));
  for (const path of ["/", "/inbox", "/workers", "/tasks/report", "/tasks/schedules", "/submit"]) {
    await page.goto(path);
    await page.getByRole("heading", { level: 1 }).waitFor();
    await page.getByText("Loading…").waitFor({ state: "detached" });
    await expectAccessible();
  }
});

test("the first view is small, however many tasks there are", async () => {
  const plan = { kind: "one-of-many", steps: [{ ...costs({}), if: "false" }] };
  const many = { each: Array.from({ length: 300 }, (_, at) => at), plan };
  const steps = [{ id: "many", uses: "task", join: "none", with: many }];
  const id = await server.submit({ kind: "many", steps });
  await page.goto(`/tasks/${id}`);
  await page.locator("header .state", { hasText: "completed" }).waitFor();
  await (await page.context().newCDPSession(page)).send("Network.clearBrowserCache");
  await page.goto("/");
  await page.getByRole("link", { name: /^All \d/ }).waitFor();
  await page.getByRole("table").waitFor();
  const bytes = await page.evaluate(() => {
    const entries = performance.getEntriesByType("resource") as PerformanceResourceTiming[];
    // A view may already have been read again after an update.
    const sizes = new Map(entries.reverse().map((entry) => [entry.name, entry.transferSize]));
    return [...sizes.values()].reduce((sum, size) => sum + size, 0);
  });
  expect(bytes).toBeGreaterThan(20 * 1024);
  expect(bytes).toBeLessThan(FIRST_VIEW_MAX);
});
