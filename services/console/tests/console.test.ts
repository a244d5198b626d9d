// What people do in the console, in a real browser against a real server.

import { readFile } from "node:fs/promises";
import { join, resolve } from "node:path";
import {
  type Browser,
  type BrowserContext,
  chromium,
  type Locator,
  type Page,
  type Request,
} from "playwright-core";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import { Server } from "./server";

const MARKUP = '<img src=x onerror="alert(1)"><script>alert(2)</script> **bold** {{ 1 }}';
const BIG = "1234567890123456789";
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

test("a plan is submitted and followed to its end", async () => {
  await page.goto("/submit");
  const plan = [
    "kind: slow",
    "steps:",
    "  - id: count",
    "    uses: exec",
    "    with: {command: [sh, -c, 'echo one; until test -e go; do sleep 0.1; done; echo two']}",
  ];
  await page.getByLabel("Plan (YAML or JSON)").fill(`${plan.join("\n")}\n`);
  await button("Submit").click();
  await page.getByRole("link", { name: /count/ }).first().click();
  await page.locator(".log", { hasText: "one" }).waitFor();
  await button("Restart attempt").click();
  await page.getByText(/^standfast attempt stop .*\/count --attempt 1$/).waitFor();
  await page.getByRole("dialog").getByRole("button", { name: "Restart attempt" }).click();
  await button("Attempt 2").waitFor();
  await button("Cancel task…").click();
  await page
    .getByRole("dialog")
    .getByText(/Running +.*count/)
    .waitFor();
  await button("Cancel task").click();
  await page.locator("header .state", { hasText: "cancelled" }).waitFor();
});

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

test("an input step is answered in a form made from its schema", async () => {
  const properties = { city: { type: "string", title: "City" }, days: { type: "integer" } };
  const schema = { type: "object", required: ["city"], properties };
  const steps = [
    { id: "ask", uses: "input", with: { says: "Where to?", schema, suggested: { days: 3 } } },
  ];
  const id = await server.submit({ kind: "trip", steps });
  await page.goto(`/tasks/${id}?step=ask`);
  await button("Respond").click();
  await page.getByLabel("City").fill("Lima");
  expect(await page.getByLabel("days").inputValue()).toBe("3");
  await page.getByLabel("days").fill(BIG);
  await button("Confirm: respond").click();
  await page.locator("header .state", { hasText: "completed" }).waitFor();
  await page.locator(".step details", { hasText: "Output" }).getByText(`"days": ${BIG}`).waitFor();
});

test.each([
  `{"kind": "pay", "steps": [{"id": "ask", "uses": "approval", "with": {"says": "Pay", "input": {"to": ${BIG}}}}]}`,
  `kind: pay\nsteps: [{id: ask, uses: approval, with: {says: Pay, input: {to: ${BIG}}}}]`,
])("a 64-bit integer is submitted, approved and shown exactly (%#)", async (plan) => {
  await page.goto("/submit");
  await page.getByLabel("Plan (YAML or JSON)").fill(plan);
  await button("Submit").click();
  await page.locator(".card pre", { hasText: `"to": ${BIG}` }).waitFor();
  await button("Approve").click();
  await button("Confirm: approve").click();
  await page.getByRole("region", { name: "Result" }).getByText(`"to": ${BIG}`).waitFor();
});

test("a worker shows its host and PID, and a failure its type, cause and stack", async () => {
  const worker = "py-1";
  const announcement = { worker, queues: ["py"], handlers: [{ name: "find" }] };
  await server.post("/v1/workers", { ...announcement, host: "build-7", pid: 4711 });
  await page.goto("/workers");
  await page.getByRole("row", { name: /py-1 build-7 4711/ }).waitFor();
  const id = await server.submit({ kind: "find", steps: [{ id: "a", uses: "find", queue: "py" }] });
  await server.post("/v1/claims", { worker, queue: "py", handlers: ["find"], wait_ms: 10_000 });
  const outcome = { status: "failed", class: "permanent", message: "'nope'" };
  const error = { type: "KeyError", cause: "OSError: closed", stack: MARKUP };
  await server.post(`/v1/claims/${id}/a/complete`, {
    worker,
    attempt: 1,
    epoch: 1,
    outcome,
    error,
  });
  await page.goto(`/tasks/${id}?step=a`);
  for (const name of ["Result", "Step a"]) {
    const region = page.getByRole("region", { name });
    await region.getByText(/KeyError: .*'nope'\sCaused by: OSError: closed/).waitFor();
    await region.getByText("Stack trace").click();
    await region.getByText(MARKUP).waitFor();
  }
  await server.post(`/v1/tasks/${id}/stop`, {});
});

test("what has not started can be changed", async () => {
  const id = await server.submit(asks("the old goal"));
  await page.goto(`/tasks/${id}?step=after`);
  await button("Edit").click();
  await page.getByLabel("New goal").fill("the new goal");
  await page.getByText(`standfast amend ${id} --goal 'the new goal'`).waitFor();
  await page.getByRole("dialog").getByRole("button", { name: "Edit" }).click();
  await page.getByRole("heading", { name: "the new goal" }).waitFor();
  await button("Edit input").click();
  await page.getByLabel("New input").fill('{"command":\n  ["echo", "changed"]}');
  await page.getByText(`amend ${id}/after --input '{"command": ["echo", "changed"]}'`).waitFor();
  await page.getByRole("dialog").getByRole("button", { name: "Edit input" }).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  expect(await page.locator(":focus").textContent()).toBe("Edit input");
  await server.answer(id, "publish", "approve");
  await page.locator(".log", { hasText: "changed" }).waitFor();
  await page.getByText("Input", { exact: true }).click();
  await page.locator(".step pre", { hasText: '"command"' }).waitFor();
});

test("a person does a step instead of the workers", async () => {
  const steps = [
    { id: "draft", uses: "exec", with: { command: ["sleep", "600"] } },
    { id: "send", uses: "exec", needs: ["draft"], with: { command: ["echo", "sent"] } },
  ];
  const id = await server.submit({ kind: "letter", steps });
  await page.goto(`/tasks/${id}?step=draft`);
  await button("Take over").click();
  await page.getByRole("dialog").getByRole("button", { name: "Take over" }).click();
  await button("Complete manually").click();
  await page.getByLabel("Step output").fill('{"words": 120}');
  await page.getByText(`standfast settle ${id}/draft --output '{"words": 120}'`).waitFor();
  await page.getByRole("dialog").getByRole("button", { name: "Complete manually" }).click();
  await page.locator(".step pre", { hasText: '"words": 120' }).waitFor();
  await page.locator("header .state", { hasText: "completed" }).waitFor();
});

test("a task that has completed goes back to a step, and does just what was shown", async () => {
  const run = (id: string, needs: string[] = []) => {
    return { id, needs, uses: "exec", with: { command: ["echo", id] } };
  };
  const steps = [run("fetch"), run("draft", ["fetch"]), run("send", ["draft"])];
  const id = await server.submit({ kind: "letter", steps });
  await page.goto(`/tasks/${id}?step=draft`);
  await page.locator("header .state", { hasText: "completed" }).waitFor();
  const dialog = page.getByRole("dialog");
  await button("Rewind to this step").click();
  await dialog.getByText(/Rerun +draft, send\s+Keep +1 step\s+Reopen/).waitFor();
  await dialog.getByText(new RegExp(`^standfast rewind ${id}/draft --digest \\w{12}$`)).waitFor();
  await dialog.getByRole("button", { name: "Rewind to this step" }).click();
  await dialog.waitFor({ state: "detached" });
  await button("Attempt 2").waitFor();
  await page.locator("header .state", { hasText: "completed" }).waitFor();

  await button("Rewind").click();
  await dialog.getByLabel("Rewind to").selectOption("send");
  await dialog.getByText(/Rerun +send\s/).waitFor();
  const path = `/v1/tasks/${id}/rewind`;
  const seen = await fetch(`${server.url}${path}?to=fetch`);
  const { digest } = (await seen.json()) as { digest: string };
  await server.post(path, { to: "fetch", digest });
  const state = async () => (await (await fetch(`${server.url}/v1/tasks/${id}`)).json()).state;
  await expect.poll(state).toBe("completed");
  await dialog.getByRole("button", { name: "Rewind" }).click();
  await dialog.getByText("The task has changed").waitFor();
  await dialog.getByRole("button", { name: "Rewind" }).click();
  await dialog.waitFor({ state: "detached" });
  expect(complaints.splice(0)).toEqual([expect.stringContaining("409")]);
});

test("a wrong output is put right, and what was sent for it is undone and sent anew", async () => {
  const echo = (text: string) => ({ uses: "exec", with: { command: ["echo", text] } });
  const price = `\${{ steps.find.output.stdout }}`;
  const steps = [
    { id: "find", ...echo("10") },
    {
      id: "mail",
      needs: ["find"],
      effect: { class: "irreversible" },
      undo: echo("sorry"),
      ...echo(price),
    },
  ];
  const id = await server.submit({ kind: "offer", steps });
  await page.goto(`/tasks/${id}?step=find`);
  await page.locator("header .state", { hasText: "completed" }).waitFor();
  const dialog = page.getByRole("dialog");
  await button("Correct output").click();
  await dialog.getByLabel("Corrected value").fill('{"stdout": "12"}');
  await dialog.getByText(/Rerun +mail\s/).waitFor();
  await dialog.getByLabel("mail/main").check();
  await dialog.getByText(/Undo +effect main of mail/).waitFor();
  const command = `standfast correct ${id} --output 'find={"stdout": "12"}' --undo=mail/main --digest`;
  await dialog.getByText(command).waitFor();
  await dialog.getByRole("button", { name: "Correct output" }).click();
  await dialog.waitFor({ state: "detached" });
  await page.locator(".step pre", { hasText: '"stdout": "12"' }).waitFor();
  await page.locator("header .state", { hasText: "completed" }).waitFor();
  await page.goto(`/tasks/${id}?step=mail`);
  await page.locator(".step pre", { hasText: '"stdout": "12"' }).waitFor();
});

const exec = (id: string, script: string) => {
  return { id, uses: "exec", with: { command: ["sh", "-c", script] } };
};

test("a task is forked after a step, and both name each other", async () => {
  const steps = [exec("find", "echo 1"), { ...exec("tell", "echo 2"), needs: ["find"] }];
  const id = await server.submit({ kind: "forked", steps });
  await page.goto(`/tasks/${id}`);
  await page.locator("header .state", { hasText: "completed" }).waitFor();
  await button("Fork").click();
  const dialog = page.getByRole("dialog");
  await dialog.getByLabel("Fork after").selectOption("find");
  await dialog.getByText(/Keep +find\s+Run +tell/).waitFor();
  await dialog.getByText(`standfast fork ${id} --from find`).waitFor();
  await dialog.getByRole("button", { name: "Fork" }).click();
  await page.getByText("forked from").waitFor();
  await page.getByRole("link", { name: id }).click();
  await page.getByText("· fork ").waitFor();
});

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

test("the overview omits empty sections", async () => {
  const id = await server.submit({ kind: "plain", steps: [exec("only", "true")] });
  await page.goto(`/tasks/${id}`);
  await page.locator("header .state", { hasText: "completed" }).waitFor();
  await expect.poll(() => page.locator(".overview dt").allTextContents()).toEqual(["Status"]);
});

test("a task's history can be verified", async () => {
  const id = await server.submit({ kind: "checked", steps: [exec("only", "true")] });
  await page.goto(`/tasks/${id}`);
  await page.locator("header .state", { hasText: "completed" }).waitFor();
  await page.getByText("History").click();
  await button("Verify").click();
  await page.getByText("The stored records match the history").waitFor();
});

test("each attempt has its end, its log and its place in time", async () => {
  const script = "echo try >> tries; echo log $(wc -l < tries); test $(wc -l < tries) -gt 2";
  const file = join(server.folder, "tries");
  const command = ["sh", "-c", script.replaceAll("tries", file)];
  const steps = [{ id: "flaky", uses: "exec", with: { command }, retry: { backoff: "10ms" } }];
  const id = await server.submit({ kind: "flaky", steps });
  await page.goto(`/tasks/${id}`);
  await page.locator("header .state", { hasText: "completed" }).waitFor();
  for (const [kind, count] of [
    ["failed", 2],
    ["retrying", 2],
    ["ran", 1],
  ] as const) {
    await expect.poll(() => page.locator(`.timeline .${kind}`).count()).toBe(count);
  }
  await page.getByRole("link", { name: /flaky/ }).click();
  await page.locator(".log", { hasText: "log 3" }).waitFor();
  const first = page.locator(".attempts li", { has: button("Attempt 1") });
  await first.getByText("failed").first().waitFor();
  await button("Attempt 1").press("Enter");
  await page.locator(".log", { hasText: "log 1" }).waitFor();
});

test("a task's page is told what happens, and does not wait while it is hidden", async () => {
  const id = await server.submit(asks("wait for news"));
  const waits = (request: Request) => /events\?.*after=/.test(request.url());
  await page.clock.install();
  const waiting = page.waitForRequest(waits);
  await page.goto(`/tasks/${id}`);
  await waiting;
  await button("Approve").waitFor();
  await page.clock.pauseAt(Date.now() + 60_000); // from here on no timer fires
  const brokenOff = page.waitForEvent("requestfailed", waits);
  await page.evaluate(hide, true);
  await brokenOff;
  const again = page.waitForRequest(waits);
  await page.evaluate(hide, false);
  await again;
  await server.answer(id, "publish", "approve");
  await button("Approve").waitFor({ state: "detached" });
});

test("a task's page says that the api is away, and goes on when it is back", async () => {
  const id = await server.submit(asks("be patient"));
  const waiting = page.waitForRequest(/events\?.*after=/);
  await page.goto(`/tasks/${id}`);
  await waiting;
  await context.setOffline(true);
  await page.evaluate(hide, true);
  await page.evaluate(hide, false);
  await page.getByRole("alert").waitFor();
  await context.setOffline(false);
  await page.getByRole("alert").waitFor({ state: "detached" });
  await server.answer(id, "publish", "approve");
  await button("Approve").waitFor({ state: "detached" });
  complaints = complaints.filter((text) => !text.includes("ERR_INTERNET_DISCONNECTED"));
});

/** A step that says what it has cost. */
const costs = (cost: object, id = "work") => ({
  id,
  uses: "exec",
  with: { command: ["sh", "-c", 'echo "$0" > "$STANDFAST_OUTCOME"', JSON.stringify({ cost })] },
});

test("a task's page says what it may do and has spent, and people change that", async () => {
  const limits = { usd: { ask: 1, limit: 2 }, tokens: 200_000 };
  const lease = { for: "48h", tools: ["exec"], effects: ["idempotent"], limits };
  const wait = { id: "wait", uses: "timer", with: { for: "1h" } };
  const steps = [costs({ usd: 0.12, tokens: 81_200 }), wait];
  const id = await server.submit({ kind: "mail", lease, steps });
  await page.goto(`/tasks/${id}?step=work`);
  const may = page.getByRole("region", { name: "Budget and permissions" });
  await may.getByText("81,200 of 200,000").waitFor();
  await may.getByText("$0.12 of $2.00 · approval required above $1.00").waitFor();
  await may.getByText("idempotent").waitFor();
  await page.locator(".attempts li").getByText("$0.12 · 81,200 tokens").waitFor();

  const dialog = page.getByRole("dialog");
  await may.getByRole("button", { name: "Restrict" }).click();
  await dialog.getByLabel("Limits").fill("usd=1.5 tokens=200000");
  await dialog.getByText(`standfast lease narrow ${id} --limit usd=1.5`, { exact: true }).waitFor();
  await dialog.getByRole("button", { name: "Restrict" }).click();
  await may.getByText("$0.12 of $1.50 · approval required above $1.00").waitFor();

  await may.getByRole("button", { name: "Revoke" }).click();
  await dialog.getByLabel("Reason").fill("it loops");
  await dialog.getByRole("button", { name: "Revoke" }).click();
  const hold = page.getByRole("region", { name: "the task: lease expired" });
  await hold.getByText("it loops").waitFor();
  await hold.getByRole("button", { name: "Renew" }).click();
  await dialog.getByLabel("Duration").fill("24h");
  await dialog.getByRole("button", { name: "Renew" }).click();
  await hold.waitFor({ state: "detached" });
  await may.getByText(/ UTC, in 23 h/).waitFor();
});

test("a task without a lease gets one", async () => {
  const id = await server.submit(asks("no limits yet"));
  await page.goto(`/tasks/${id}`);
  await button("Set limits").click();
  await page.getByRole("textbox", { name: "Limits" }).fill("attempts=5");
  await page.getByRole("dialog").getByRole("button", { name: "Set limits" }).click();
  await page.getByText("0 of 5", { exact: true }).waitFor();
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

/** Hides the page as far as it can tell: a browser without windows never does. */
function hide(hidden: boolean): void {
  Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
  document.dispatchEvent(new Event("visibilitychange"));
}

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

test("a Markdown file is shown, and runs nothing", async () => {
  const text = `# Notes\n\n- **one**\n\n[link](javascript:alert(1)) ${MARKUP}`;
  const command = ["sh", "-c", 'printf %s "$0" > notes.md', text];
  const steps = [{ id: "write", uses: "exec", with: { command }, artifact: "notes.md" }];
  const id = await server.submit({ kind: "notes", steps });
  await page.goto(`/tasks/${id}?step=write`);
  await page.locator(".markdown li strong", { hasText: "one" }).waitFor();
  expect(await page.locator(".markdown a, .markdown img").count()).toBe(0);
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
