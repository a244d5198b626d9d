// The task page with plans, in a real browser against a real server.

import { join } from "node:path";
import type { Request } from "playwright-core";
import { expect, test } from "vitest";
import {
  button,
  errors,
  expectAccessible,
  openTab,
  page,
  region,
  row,
  server,
  taskIs,
  useBrowser,
} from "./browser";

const MARKUP = '<img src=x onerror="alert(1)"><script>alert(2)</script> **bold** {{ 1 }}';
const BIG = "1234567890123456789";

useBrowser();

const exec = (id: string, script: string) => {
  return { id, uses: "exec", with: { command: ["sh", "-c", script] } };
};

/** A step that writes an outcome file. */
const reports = (id: string, outcome: object) => ({
  id,
  uses: "exec",
  args: { command: ["sh", "-c", 'echo "$0" > "$STANDFAST_OUTCOME"', JSON.stringify(outcome)] },
});

const asks = (text: string) => ({
  kind: "publish",
  goal: text,
  steps: [
    { ...exec("publish", "true"), approval: { says: text } },
    { ...exec("after", "echo sent"), needs: ["publish"] },
  ],
});

/** Simulates hiding the page, which a headless browser never does. */
function hide(hidden: boolean): void {
  Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
  document.dispatchEvent(new Event("visibilitychange"));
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
  await row("count").click();
  await page.locator(".log", { hasText: "one" }).waitFor();
  await button("Restart attempt").click();
  await page.getByText(/^standfast attempt stop .*\/count --attempt 1$/).waitFor();
  await page.getByRole("dialog").getByRole("button", { name: "Restart attempt" }).click();
  await button("Attempt 2").waitFor();
  await button("Cancel task…").click();
  await page
    .getByRole("dialog")
    .getByText(/^Interrupt count \(attempt 2 on /)
    .waitFor();
  await button("Cancel task").click();
  await taskIs("cancelled");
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
  await taskIs("completed");
  await page.locator(".panel details", { hasText: "Output" }).getByText(`"days": ${BIG}`).waitFor();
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
  for (const name of ["a: failures", "Step a"]) {
    await region(name)
      .getByText(/KeyError: .*'nope'\sCaused by: OSError: closed/)
      .waitFor();
    await region(name).getByText(MARKUP).waitFor();
  }
  await server.post(`/v1/tasks/${id}/stop`, {});
});

test("an uncertain effect shows its request, and can be resolved after a stop", async () => {
  const holder = { worker: "py-2", attempt: 1, epoch: 1 };
  const { worker } = holder;
  await server.post("/v1/workers", { worker, queues: ["pay"], handlers: [{ name: "pay" }] });
  const id = await server.submit({ kind: "pay", steps: [{ id: "a", uses: "pay", queue: "pay" }] });
  await server.post("/v1/claims", { worker, queue: "pay", handlers: ["pay"], wait_ms: 10_000 });
  const intent = {
    class: "irreversible",
    request: { cents: 1999 },
    window_ms: 100,
    request_timeout_ms: 100,
  };
  await server.post(`/v1/claims/${id}/a/effects/charge`, { ...holder, ...intent });
  const outcome = { status: "failed", class: "retryable", message: "connection lost" };
  await server.post(`/v1/claims/${id}/a/complete`, { ...holder, outcome });
  await page.goto(`/tasks/${id}`);
  const hold = region("a: uncertain effect");
  await hold.getByText('"cents": 1999').waitFor();
  await hold.getByRole("button", { name: "Stop" }).click();
  await button("Confirm: stop").click();
  await taskIs("cancelled");
  await hold.getByText("may have happened").waitFor();
  await hold.getByRole("button", { name: "Happened", exact: true }).click();
  await button("Confirm: happened").click();
  await hold.waitFor({ state: "detached" });
});

test("the goal, limits and a pending step's input can be changed", async () => {
  const id = await server.submit(asks("the old goal"));
  await page.goto(`/tasks/${id}?step=after`);
  await button("More").click();
  await button("Edit").click();
  await page.getByLabel("New goal").fill("the new goal");
  await page.getByText(`standfast amend ${id} --goal 'the new goal'`).waitFor();
  await page.getByRole("dialog").getByRole("button", { name: "Edit" }).click();
  await page.getByRole("heading", { name: "the new goal" }).waitFor();
  await openTab("Budget");
  await button("Set limits").click();
  await page.getByRole("textbox", { name: "Limits" }).fill("attempts=5");
  await page.getByRole("dialog").getByRole("button", { name: "Set limits" }).click();
  await page.getByText("0 of 5", { exact: true }).waitFor();
  await page.goBack();
  await button("Edit input").click();
  await page.getByLabel("New input").fill('{"command":\n  ["echo", "changed"]}');
  await page.getByText(`amend ${id}/after --input '{"command": ["echo", "changed"]}'`).waitFor();
  await page.getByRole("dialog").getByRole("button", { name: "Edit input" }).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  expect(await page.locator(":focus").textContent()).toBe("Edit input");
  await server.answer(id, "publish", "approve");
  await page.locator(".log", { hasText: "changed" }).waitFor();
  await page.locator(".panel pre", { hasText: '"command"' }).waitFor();
});

test("an operator completes a step manually", async () => {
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
  await page.locator(".panel pre", { hasText: '"words": 120' }).waitFor();
  await taskIs("completed");
});

test("a completed task is rewound, and only as previewed", async () => {
  const run = (id: string, needs: string[] = []) => {
    return { id, needs, uses: "exec", with: { command: ["echo", id] } };
  };
  const steps = [run("fetch"), run("draft", ["fetch"]), run("send", ["draft"])];
  const id = await server.submit({ kind: "letter", steps });
  await page.goto(`/tasks/${id}?step=draft`);
  await taskIs("completed");
  const dialog = page.getByRole("dialog");
  await button("Rewind to here").click();
  const preview = () => dialog.locator(".preview p").allTextContents();
  await expect
    .poll(preview)
    .toEqual(["Rerun draft, send", "Keep 1 step", "Reopen the finished task"]);
  await dialog.getByText(new RegExp(`^standfast rewind ${id}/draft --digest \\w{12}$`)).waitFor();
  await dialog.getByRole("button", { name: "Rewind to here" }).click();
  await dialog.waitFor({ state: "detached" });
  await button("Attempt 2").waitFor();
  await taskIs("completed");

  await button("Rewind").click();
  await dialog.getByLabel("Rewind to").selectOption("send");
  await dialog.getByText("Rerun send").waitFor();
  const path = `/v1/tasks/${id}/rewind`;
  // The dialog refreshes its preview periodically, which must not happen while the task changes.
  const refused = page.waitForResponse((response) => response.status() === 409);
  await page.route(`**${path}/plan`, (route) => refused.then(() => route.continue()));
  const seen = await server.fetch(`${path}?to=fetch`);
  const { digest } = (await seen.json()) as { digest: string };
  await server.post(path, { to: "fetch", digest });
  const state = async () => (await (await server.fetch(`/v1/tasks/${id}`)).json()).state;
  await expect.poll(state).toBe("completed");
  await dialog.getByRole("button", { name: "Rewind" }).click();
  await dialog.getByText("The task has changed").waitFor();
  await dialog.getByRole("button", { name: "Rewind" }).click();
  await dialog.waitFor({ state: "detached" });
  expect(errors.splice(0)).toEqual([expect.stringContaining("409")]);
});

test("an output is corrected, and its side effect is undone and sent again", async () => {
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
  await taskIs("completed");
  const dialog = page.getByRole("dialog");
  await button("Correct output").click();
  await dialog.getByLabel("Corrected value").fill('{"stdout": "12"}');
  await dialog.getByText("Rerun mail").waitFor();
  await dialog.getByLabel("mail/main").check();
  await dialog.getByText(/Undo +effect main of mail/).waitFor();
  const command = `standfast correct ${id} --output 'find={"stdout": "12"}' --undo=mail/main --digest`;
  await dialog.getByText(command).waitFor();
  await dialog.getByRole("button", { name: "Correct output" }).click();
  await dialog.waitFor({ state: "detached" });
  await page.locator(".panel pre", { hasText: '"stdout": "12"' }).waitFor();
  await taskIs("completed");
  await page.goto(`/tasks/${id}?step=mail`);
  await page.locator(".panel pre", { hasText: '"stdout": "12"' }).waitFor();
});

test("each attempt has a bar, an outcome and a log, and empty tabs are hidden", async () => {
  const script = "echo try >> tries; echo log $(wc -l < tries); test $(wc -l < tries) -gt 2";
  const file = join(server.folder, "tries");
  const command = ["sh", "-c", script.replaceAll("tries", file)];
  const steps = [{ id: "flaky", uses: "exec", with: { command }, retry: { backoff: "10ms" } }];
  const id = await server.submit({ kind: "flaky", steps });
  await page.goto(`/tasks/${id}`);
  await taskIs("completed");
  for (const [kind, count] of [
    ["failed", 2],
    ["retrying", 2],
    ["ran", 1],
  ] as const) {
    await expect.poll(() => page.locator(`.bar.${kind}`).count()).toBe(count);
  }
  await row("flaky").click();
  await page.locator(".log", { hasText: "log 3" }).waitFor();
  const first = page.locator(".attempts li", { has: button("Attempt 1") });
  await first.getByRole("img", { name: "failed" }).waitFor();
  await button("Attempt 1").press("Enter");
  await page.locator(".log", { hasText: "log 1" }).waitFor();

  const tabs = page.getByRole("navigation", { name: "Task views" }).getByRole("link");
  expect(await tabs.allTextContents()).toEqual(["Trace 1", "History "]);
  await openTab("History");
  await page.getByRole("row", { name: /task_ended/ }).waitFor();
  await button("Verify").click();
  await page.getByText("The stored records match the history").waitFor();
});

test("the page follows events without polling, and disconnects while it is hidden", async () => {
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

test("the page reports an outage, and recovers", async () => {
  const id = await server.submit(asks("be patient"));
  const waiting = page.waitForRequest(/events\?.*after=/);
  await page.goto(`/tasks/${id}`);
  await waiting;
  await page.context().setOffline(true);
  await page.evaluate(hide, true);
  await page.evaluate(hide, false);
  await page.getByRole("alert").waitFor();
  await page.context().setOffline(false);
  await page.getByRole("alert").waitFor({ state: "detached" });
  await server.answer(id, "publish", "approve");
  await button("Approve").waitFor({ state: "detached" });
  expect(errors.splice(0).filter((text) => !text.includes("ERR_INTERNET_DISCONNECTED"))).toEqual(
    [],
  );
});

test("the budget shows spending, and can be restricted, revoked and renewed", async () => {
  const limits = { usd: { ask: 1, limit: 2 }, tokens: 200_000 };
  const lease = { for: "48h", tools: ["exec"], effects: ["idempotent"], limits };
  const wait = { id: "wait", uses: "timer", with: { for: "1h" } };
  const steps = [reports("work", { cost: { usd: 0.12, tokens: 81_200 } }), wait];
  const id = await server.submit({ kind: "mail", lease, steps });
  await page.goto(`/tasks/${id}?step=work`);
  await region("Step work").getByText("81,200").waitFor();
  await page.locator("header.task").getByText("$0.12 of $2.00").waitFor();
  await openTab("Budget");
  const may = page.getByRole("region", { name: "Budget and permissions" });
  await may.getByText("81,200 of 200,000").waitFor();
  await may.getByText("$0.12 of $2.00 · approval required above $1.00").waitFor();
  await may.getByText("idempotent").waitFor();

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

test("a Markdown file is shown, and runs nothing", async () => {
  const text = `# Notes\n\n- **one**\n\n[link](javascript:alert(1)) ${MARKUP}`;
  const command = ["sh", "-c", 'printf %s "$0" > notes.md', text];
  const steps = [{ id: "write", uses: "exec", with: { command }, artifact: "notes.md" }];
  const id = await server.submit({ kind: "notes", steps });
  await page.goto(`/tasks/${id}?step=write`);
  await page.locator(".markdown li strong", { hasText: "one" }).waitFor();
  expect(await page.locator(".markdown a, .markdown img").count()).toBe(0);
});

test("the graph orders added steps, and pans, zooms and fits", async () => {
  const outcome = JSON.parse(`{"then": ${JSON.stringify([exec("added", "true")])}}`);
  const steps = [reports("plan", outcome), { ...exec("report", "true"), needs: ["plan"] }];
  const id = await server.submit({ kind: "graph", steps });
  await page.goto(`/tasks/${id}?tab=graph`);
  await taskIs("completed");
  const node = (name: string) => region("Graph").getByTitle(name, { exact: true });
  const box = async (name: string) =>
    (await node(name).boundingBox()) ?? { x: NaN, y: NaN, width: NaN };
  const isOrdered = async () => {
    const [plan, added, report] = await Promise.all([box("plan"), box("added"), box("report")]);
    return plan.x < added.x && added.x < report.x;
  };
  await expect.poll(isOrdered).toBe(true);
  const fitted = await box("added");
  await page.mouse.move(fitted.x + 20, fitted.y + 20);
  await page.mouse.down();
  await page.mouse.move(fitted.x + 120, fitted.y + 70, { steps: 2 });
  await page.mouse.up();
  await expect.poll(() => box("added")).toMatchObject({ x: fitted.x + 100, y: fitted.y + 50 });
  expect(page.url()).not.toContain("step=");
  await button("Zoom in").click();
  expect((await box("added")).width).toBeGreaterThan(fitted.width);
  await button("Fit").click();
  expect(await box("added")).toEqual(fitted);
  await node("added").click();
  await region("Step added").getByText("Handler").waitFor();
  await expectAccessible();
});

test("a long trace renders only the visible rows, and updates those on any page", async () => {
  const skipped = Array.from({ length: 450 }, (_, at) => ({
    ...exec(`s${at}`, "true"),
    needs: ["gate"],
    if: "false",
  }));
  const gate = { id: "gate", uses: "approval", with: { says: "Go" } };
  const id = await server.submit({ kind: "long", steps: [gate, ...skipped] });
  await page.goto(`/tasks/${id}?step=s449`);
  await row("s449").getByRole("img", { name: "pending" }).waitFor();
  expect(await page.locator(".rows > li").count()).toBeLessThan(60);
  await server.answer(id, "gate", "approve");
  await taskIs("completed");
  await page.getByLabel("Filter steps").fill("s22");
  await expect.poll(() => page.locator(".row.is-skipped").count()).toBe(11);
});
