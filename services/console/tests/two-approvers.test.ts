// Two approvers who work on the same requests, each in a browser context of their own.

import type { Browser, Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test, vi } from "vitest";
import { expectAccessible } from "./browser";
import { launchChromium, VIEWPORT } from "./chromium";
import { Server } from "./server";
import { startWorker } from "./worker";

let server: Server;
let tokens: string[];
let browser: Browser;
let stopWorker: () => Promise<void>;
let ana: Page;
let ben: Page;
/** The answers that Ana's browser has sent. */
let sent: object[];
const exceptions: Error[] = [];

/** As shortcuts, its letters would select the next item and open its approval. */
const NOTE = "ja ka duplicate, ask Jake";

beforeAll(async () => {
  [{ server, tokens }, browser] = await Promise.all([
    Server.withUsers("ana", "ben"),
    launchChromium(),
  ]);
  stopWorker = await startWorker(server, "payout.py");
});

afterAll(async () => {
  await stopWorker?.();
  await browser?.close();
  await server?.stop();
});

async function newPage(token: string | undefined): Promise<Page> {
  const page = await browser.newPage({ baseURL: server.url, viewport: VIEWPORT });
  page.on("pageerror", (error) => exceptions.push(error));
  await server.signIn(page.context(), token);
  return page;
}

beforeEach(async () => {
  [ana, ben] = await Promise.all([newPage(tokens[0]), newPage(tokens[1])]);
  sent = [];
  ana.on("request", (it) => it.url().endsWith("/answers") && sent.push(it.postDataJSON()));
});

afterEach(async () => {
  await Promise.all([ana.close(), ben.close()]);
  expect(exceptions.splice(0)).toEqual([]);
});

const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });
const card = (page: Page, step: string) => page.getByRole("region", { name: `${step}: approval` });
const notice = (text: string) => ana.getByRole("alert").getByText(text).waitFor();
const note = () => ana.getByLabel("Note").inputValue();
const selected = () => ana.getByRole("article").getByRole("heading", { level: 2 }).textContent();
const read = async (path: string) => (await server.fetch(`/v1/tasks/${path}`)).json();
const echo = (cents: number) => ({ command: ["echo", `${cents} cents`] });
const payment = (id: string, quorum = 1) => {
  return { id, uses: "exec", with: echo(10), approval: { by: ["user:ana", "user:ben"], quorum } };
};

/** Submits the refunds A and B, and opens Ana's inbox at A. */
async function openInbox(kind: string, quorum = 1): Promise<[string, string]> {
  const submit = (name: string) =>
    server.submit({ kind, goal: `${kind} ${name}`, steps: [payment("pay", quorum)] });
  const ids: [string, string] = [await submit("A"), await submit("B")];
  await ana.goto(`/inbox?text=${kind}`);
  await ana.getByRole("link", { name: `${kind} B` }).waitFor();
  expect(await selected()).toBe(`${kind} A`);
  return ids;
}

async function benApproves(task: string, step = "pay"): Promise<void> {
  await ben.goto(`/tasks/${task}`);
  await card(ben, step).getByRole("button", { name: "Approve", exact: true }).click();
  await button(ben, "Confirm: approve").click();
  await ben.locator("form.answer").waitFor({ state: "detached" });
}

async function benModifies(task: string, cents: number): Promise<void> {
  await ben.goto(`/tasks/${task}`);
  await button(ben, "Modify").click();
  await ben.getByLabel("Input (JSON)").fill(JSON.stringify(echo(cents)));
  await button(ben, "Confirm: modify").click();
  await ben.locator("form.answer").waitFor({ state: "detached" });
}

async function clickInPlace(): Promise<void> {
  await ana.mouse.down();
  await ana.mouse.up();
}

test("a note that is typed while a colleague answers does nothing else", async () => {
  const [first, second] = await openInbox("typing");
  await ana.keyboard.type("xnot ours: ");
  await benApproves(first);
  await notice("Already answered by user:ben: approve");
  await ana.keyboard.type(`${NOTE}\n`);
  expect([await note(), await selected()]).toEqual([`not ours: ${NOTE}`, "typing A"]);
  expect(await button(ana, "Confirm: reject").count()).toBe(0);
  await expectAccessible(ana);

  await ana.keyboard.press("Escape");
  await ana.keyboard.press("j");
  await expect.poll(selected).toBe("typing B");
  await ana.keyboard.press("x");
  expect([await note(), sent]).toEqual(["", []]);
  expect(await read(second)).toMatchObject({ state: "waiting" });
});

test("keys that were meant for an item that has just been answered do nothing", async () => {
  const [first] = await openInbox("late");
  await benApproves(first);
  await notice("Already answered by user:ben");
  await ana.keyboard.type(`${NOTE}\nx${NOTE}\na\n`);
  await ana.getByText("Resume the paused shortcuts").waitFor();
  expect([await selected(), await ana.locator("form").count(), sent]).toEqual(["late A", 0, []]);
});

test("held keys answer nothing, and an answer selects no other item", async () => {
  await openInbox("held");
  const hold = async (key: string) => {
    for (let press = 0; press < 5; press++) await ana.keyboard.down(key);
  };
  await button(ana, "Approve").focus();
  await hold("Enter");
  await ana.keyboard.up("Enter");
  await ana.keyboard.press("Escape");
  await hold("a");
  await ana.keyboard.up("a");
  expect([await note(), sent]).toEqual(["", []]);

  await hold("Enter");
  await ana.getByText("Select the next item").waitFor();
  await hold("Enter");
  await ana.keyboard.up("Enter");
  await ana.keyboard.type(`a\nx${NOTE}\n`);
  expect([await ana.getByRole("article").count(), sent.length]).toEqual([0, 1]);
});

test.each(["inbox", "task page"])("in the %s, a changed request ends its form", async (place) => {
  const [task] = await openInbox(`changed-${place.length}`, 2);
  if (place === "task page") await ana.goto(`/tasks/${task}`);
  await button(ana, "Approve").click();
  await ana.keyboard.type("checked");
  await button(ana, "Confirm: approve").hover();
  await benModifies(task, 9000);
  await notice("This request has changed. It was modified by user:ben.");
  await ana.keyboard.press("Enter");
  await clickInPlace();
  expect(await card(ana, "pay").textContent()).not.toContain("9000 cents");
  expect([await note(), sent]).toEqual(["checked", []]);

  await button(ana, "Review the new request").click();
  await card(ana, "pay").getByText("9000 cents").waitFor();
  expect(await ana.locator("form.answer").count()).toBe(0);
  await button(ana, "Approve").click();
  await button(ana, "Confirm: approve").click();
  await expect.poll(() => read(task)).toMatchObject({ state: "completed" });
  expect(sent).toMatchObject([{ answer: "approve", note: "checked" }]);
});

test("the server refuses an answer from a page that has missed a change", async () => {
  const task = await server.submit({ kind: "stale", steps: [payment("pay", 2)] });
  await ana.goto(`/tasks/${task}`);
  await button(ana, "Approve").click();
  const refused = ana.waitForResponse((it) => it.url().endsWith("/answers"));
  await ana.route("**/explain", (route) => refused.then(() => route.continue()));
  await benModifies(task, 9000);
  await button(ana, "Confirm: approve").click();
  expect((await refused).status()).toBe(409);
  await notice("This request has changed");
  expect(await read(`${task}/steps/pay/question`)).toMatchObject({ approved_by: ["user:ben"] });
});

test("a vote that leaves the request open keeps the form", async () => {
  const task = await server.submit({ kind: "quorum", steps: [payment("pay", 2)] });
  await ana.goto(`/tasks/${task}`);
  await button(ana, "Approve").click();
  await benApproves(task);
  await ana.getByText("received: user:ben").waitFor();
  await button(ana, "Confirm: approve").click();
  await card(ana, "pay").waitFor({ state: "detached" });
  await card(ben, "pay").getByText("Already answered by user:ana").waitFor();
});

test("no request moves into the place of one that was answered", async () => {
  const task = await server.submit({ kind: "pair", steps: [payment("one"), payment("two")] });
  await ana.goto(`/tasks/${task}`);
  await card(ana, "two").waitFor();
  await card(ana, "one").getByRole("button", { name: "Approve", exact: true }).hover();
  const box = await card(ana, "two").boundingBox();
  await benApproves(task, "one");
  await notice("Already answered by user:ben");
  expect((await card(ana, "two").boundingBox())?.y).toBeCloseTo(box?.y ?? 0, -1);
  await clickInPlace();
  expect(await ana.locator("form.answer").count()).toBe(0);
  await button(ana, "Dismiss").click();
  await card(ana, "one").waitFor({ state: "detached" });
});

test("a conversation keeps the form of a turn that a colleague has finished", async () => {
  const send = (message: number) =>
    server.post("/v1/conversations/cashier/messages?key=till", { message });
  await send(10);
  await send(9000);
  await Promise.all(
    [ana, ben].map((it) => it.goto("/tasks/conversations/cashier?key=till&owner=user:local")),
  );
  await button(ana, "Approve").click();
  await ana.keyboard.type("checked");
  await button(ben, "Approve").click();
  await button(ben, "Confirm: approve").click();
  await notice("Already answered by user:ben");
  await ana.getByText("paid 10 usd").waitFor();
  await button(ana, "Approve").and(ana.locator(":enabled")).waitFor();
  await ana.keyboard.type(" twice\n");
  expect([await note(), sent]).toEqual(["checked twice", []]);
});

/** Submits a task that fails each time, and waits for its hold. */
async function submitFailure(kind: string): Promise<string> {
  const step = { id: "a", uses: "exec", with: { command: ["false"] }, retry: { max_attempts: 1 } };
  const task = await server.submit({ kind, goal: kind, steps: [step] });
  await expect.poll(() => read(task)).toMatchObject({ state: "blocked" });
  return task;
}

async function benRetries(task: string): Promise<void> {
  await ben.goto(`/tasks/${task}`);
  await button(ben, "Retry").click();
  await button(ben, "Confirm: retry").click();
  const failedAgain = { attempt: 2, hold: { reason: "failures" } };
  await expect.poll(() => read(`${task}/steps/a`)).toMatchObject(failedAgain);
}

test("a manual completion does not answer a later failure", async () => {
  const task = await submitFailure("manual");
  await ana.goto(`/tasks/${task}?step=a`);
  await button(ana, "Complete manually").click();
  await ana.getByLabel("Step output").fill("1");
  await benRetries(task);
  await notice("Already answered by user:ben: retry");
  await ana.getByLabel("Note").press("Enter");
  expect([await ana.getByLabel("Step output").inputValue(), sent]).toEqual(["1", []]);
});

test("a bulk answer skips the holds that have changed since its preview", async () => {
  const [first, second] = [await submitFailure("bulk"), await submitFailure("bulk")];
  await ana.goto("/inbox?text=bulk");
  await button(ana, "Skip all").click();
  await button(ana, "Resolve 2 tasks").waitFor();
  await benRetries(first);
  await button(ana, "Resolve 2 tasks").click();
  await ana.getByText("Resolved 1 of 2 tasks").waitFor();
  await ana.getByRole("dialog").getByText("Already answered by user:ben").waitFor();
  expect(await read(first)).toMatchObject({ state: "blocked" });
  await expect.poll(() => read(second)).toMatchObject({ state: "completed" });
});

async function openLink(task: string, step: string): Promise<void> {
  const headers = { "Content-Type": "application/json", "standfast-user": "ana" };
  const body = JSON.stringify({ task, step, can: ["modify"] });
  const create = async () => {
    const response = await server.fetch("/v1/scoped-tokens", { method: "POST", headers, body });
    const link = await response.json();
    expect(response.ok, link.detail).toBe(true);
    return link.path;
  };
  await ana.setViewportSize({ width: 390, height: 760 });
  await ana.goto(await vi.waitFor(create, 30_000));
}

test.each(["answers", "changes"])(
  "a link's form ends when a colleague %s its request",
  async (action) => {
    const isAnswered = action === "answers";
    const task = await server.submit({ kind: "link", steps: [payment("pay", isAnswered ? 1 : 2)] });
    await openLink(task, "pay");
    await button(ana, "Approve").click();
    await ana.getByLabel("Note").fill("checked");
    await (isAnswered ? benApproves(task) : benModifies(task, 9000));
    await notice("This request is no longer open");
    await ana.keyboard.press("Enter");
    expect([await note(), await ana.locator("form button").count(), sent]).toEqual([
      "checked",
      0,
      [],
    ]);
    await ana.getByText("10 cents").waitFor();
    await expectAccessible(ana);
  },
);

test.each(["console", "link"])(
  "in a %s, an invalid modification stays open with its errors",
  async (place) => {
    const task = await server.submit({ function: "payout", input: { cents: 10 } });
    await (place === "link" ? openLink(task, "pay-1") : ana.goto(`/tasks/${task}`));
    await button(ana, "Modify").click();
    const input = ana.getByLabel("Input (JSON)");
    await input.fill('{"cents": "twenty"}');
    await button(ana, "Confirm: modify").click();
    await ana.locator("label:has(textarea) + .failure", { hasText: "cents" }).waitFor();
    expect(await input.inputValue()).toBe('{"cents": "twenty"}');
    await input.fill('{"cents": 20}');
    await button(ana, "Confirm: modify").click();
    await expect.poll(() => read(`${task}/result`)).toMatchObject({ output: "paid 20 usd" });
  },
);

test("an invalid correction stays open with its errors", async () => {
  const task = await server.submit({ function: "payout", input: { cents: 10 } });
  await benApproves(task, "pay-1");
  await ana.goto(`/tasks/${task}`);
  await ana.getByText("paid 10 usd").first().waitFor();
  await button(ana, "Correct input").click();
  const confirm = ana.getByRole("dialog").getByRole("button", { name: "Correct input" });
  await ana.getByLabel("Input field").fill("cents");
  await ana.getByLabel("Corrected value").fill("twenty");
  await ana.locator("label:has(textarea) + .failure", { hasText: "cents" }).waitFor();
  expect(await confirm.isDisabled()).toBe(true);
  await ana.getByLabel("Corrected value").fill("20");
  await confirm.click();
  await ana.getByRole("dialog").waitFor({ state: "detached" });
});
