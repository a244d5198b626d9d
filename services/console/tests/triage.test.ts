// Identifying a task and its problem, in a real browser against a real server.

import { expect, onTestFinished, test } from "vitest";
import {
  button,
  dialog,
  expectAccessible,
  page,
  region,
  row,
  server,
  taskIs,
  useBrowser,
} from "./browser";
import { startWorker } from "./worker";

useBrowser();

const exec = (script: string) => ({ uses: "exec", with: { command: ["sh", "-c", script] } });
const signal = (id: string) => ({ id, uses: "signal", with: { name: id } });
const ASK = { id: "ask", ...exec("true"), approval: { says: "Run `deploy`?" } };
const FAIL = {
  id: "fail",
  ...exec("echo 'no `<b>orders</b>` table' >&2; false"),
  retry: { max_attempts: 1 },
};
const child = (input: object, steps: object[]) => {
  return { id: "child", uses: "task", with: { plan: { kind: "ship", input, steps } } };
};

test("a task without a goal is named by its input", async () => {
  const input = { customer: "<b>`Ana`</b>", order: 17 };
  await server.submit({
    kind: "refund",
    input,
    steps: [ASK, child({ parcel: 3 }, [signal("go")])],
  });
  const name = "customer: <b>`Ana`</b>, order: 17";
  await page.goto("/inbox");
  await page.locator(".inbox-title", { hasText: name }).waitFor();
  await page.getByRole("heading", { name }).waitFor();
  await page.goto("/");
  await page.getByRole("link", { name, exact: true }).click();
  await page.getByRole("heading", { name: `refund ${name}` }).waitFor();
  await page.locator(".trace .row", { hasText: "ship parcel: 3" }).waitFor();
  await expectAccessible();
});

test("only the inputs of visible rows without a goal are read, once", async () => {
  const plan = { kind: "batch", steps: [signal("go")] };
  const oldest = await server.submit({ ...plan, input: { item: "oldest" } });
  for (let item = 0; item < 40; item++) await server.submit({ ...plan, input: { item } });
  const named = await server.submit({ ...plan, goal: "Named", input: { item: 0 } });
  const read: string[] = [];
  page.on("request", (it) => read.push(...(/[^/]+(?=\/input$)/.exec(it.url()) ?? [])));
  await page.goto("/?kind=batch");
  await page.getByRole("link", { name: "item: 39" }).waitFor();
  await page.getByLabel(`Select ${oldest}`).scrollIntoViewIfNeeded();
  await page.getByRole("link", { name: "item: oldest" }).waitFor();
  expect(read).not.toContain(named);
  expect(read.length).toBeLessThan(41);
  expect(new Set(read).size).toBe(read.length);
});

test("a failure and an approval precede idle waits, and the failure offers help", async () => {
  const waits = Array.from({ length: 21 }, (_, index) => signal(`a${index}`));
  const id = await server.submit({ kind: "mixed", steps: [...waits, ASK, FAIL] });
  // A hold that opens later is listed below the requests that the page already shows.
  const step = async () => (await server.fetch(`/v1/tasks/${id}/steps/fail`)).json();
  await expect.poll(step).toMatchObject({ hold: { reason: "failures" } });
  await page.goto(`/tasks/${id}`);
  await expect
    .poll(() => page.locator(".hold h3 code").allTextContents())
    .toEqual(["fail", "ask", "a0"]);
  await region("fail: failures").getByText("standfast help troubleshooting failures").waitFor();
  expect(await page.getByText("standfast help").count()).toBe(1);
  await region("a0: signal").locator(".text code", { hasText: "a0" }).waitFor();
  expect(await region("a0: signal").textContent()).not.toContain("`");
  await region("fail: failures").getByText("no `<b>orders</b>` table").waitFor();
  await region("ask: approval").getByText("Run `deploy`?").waitFor();
  await expectAccessible();

  await server.submit({ kind: "asking", steps: [signal("a"), ASK] });
  await page.goto("/?kind=asking");
  await page.locator(".task-note", { hasText: /^ask: / }).waitFor();
});

test("a child's failure precedes its parent's idle wait", async () => {
  const id = await server.submit({ kind: "parent", steps: [signal("a"), child({}, [FAIL])] });
  await page.goto(`/tasks/${id}`);
  await page.locator(".hold h3").first().getByText("Child task failed").waitFor();
  await region("a: signal").waitFor();
  await region("child: failures").locator(".text code:text-is('fail')").waitFor();
});

test("the cancel preview includes child tasks", async () => {
  const id = await server.submit({ kind: "parent", steps: [child({}, [signal("go")])] });
  await page.goto(`/tasks/${id}`);
  await row("go").waitFor();
  await button("Cancel task…").click();
  await dialog().getByText("Skip child (1 child task to cancel)").waitFor();
  await dialog().getByText("Children 1 task, 1 unfinished").waitFor();
});

test("a structured model reply is shown as JSON", async () => {
  onTestFinished(await startWorker(server, "triage.py"));
  const id = await server.submit({ function: "triage", input: { text: "I want my money back" } });
  await page.goto(`/tasks/${id}`);
  await taskIs("completed");
  await row("extract-1").click();
  await page.locator(".reply pre", { hasText: '"formula": "2*3*4"' }).waitFor();
  await row("classify-1").click();
  await page.locator(".reply pre", { hasText: '"category": "refund"' }).waitFor();
  await expectAccessible();
});

test("the cancel preview follows the mode, and counts the steps that it omits", async () => {
  const effect = { class: "idempotent", target: "room 4" };
  const sends = (id: string, needs: string[]) => ({
    id,
    needs,
    effect,
    ...exec("true"),
    undo: exec("true"),
  });
  const later = Array.from({ length: 209 }, (_, at) => ({ ...signal(`s${at}`), needs: ["ask"] }));
  const steps = [sends("book", []), sends("pay", ["book"]), { ...ASK, needs: ["pay"] }, ...later];
  await page.goto(`/tasks/${await server.submit({ kind: "trip", steps })}`);
  await region("ask: approval").waitFor();
  await button("Cancel task…").click();
  await dialog().getByText("Keep side effect of book (room 4): undo mode would undo it").waitFor();
  await dialog()
    .getByText("Skip ask (on hold: approval, with its irreversible side effect)")
    .waitFor();
  await dialog().getByText("Not listed 190 more steps").waitFor();
  await dialog().getByRole("radio", { name: /^undo/ }).check();
  await expect
    .poll(() => dialog().locator(".preview p", { hasText: /^Undo/ }).allTextContents())
    .toEqual(["Undo side effect of pay (room 4)", "Undo side effect of book (room 4)"]);
  await expectAccessible();
});
