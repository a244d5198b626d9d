// Conversations, triggers and kept signals, in a real browser against a real server.

import { beforeAll, expect, test } from "vitest";
import {
  button,
  dialog,
  expectAccessible,
  page,
  region,
  server,
  taskIs,
  useBrowser,
} from "./browser";
import { startWorker } from "./worker";

useBrowser();
beforeAll(() => startWorker(server, "chat.py"));

const link = (name: string) => page.getByRole("link", { name, exact: true });
const message = (number: number) => region(`Message ${number}`);
const shows = (number: number, text: string) => message(number).getByText(text).first().waitFor();
const fact = (name: string, hasText: string) =>
  page.locator(`dt:text-is('${name}') + dd`, { hasText }).waitFor();
const confirm = (name: string) => dialog().getByRole("button", { name, exact: true }).click();

async function send(key: string, ...messages: string[]): Promise<void> {
  const path = `/v1/conversations/chat/messages?${new URLSearchParams({ key })}`;
  for (const message of messages) await server.post(path, { message });
}

async function open(key: string, ...messages: string[]): Promise<void> {
  await send(key, ...messages);
  await page.goto(`/tasks/conversations/chat?key=${key}`);
}

test("a conversation shows replies, errors, an approval and its state", async () => {
  const key = "acme/42 & Zoë+?";
  await page.goto("/tasks/conversations");
  await send(key, "Hello <img src=x onerror=alert(1)>", "Now crash", "I want a refund");
  await link(key).waitFor();
  await expectAccessible();
  await link(key).click();
  await shows(1, "You said: Hello");
  await shows(2, "the model is unavailable");
  await shows(3, "Approval needed");
  await fact("Cost", "$0.01 of $5.00");
  await button("Approve").click();
  await send(key, "To my card");
  await shows(4, "waiting");
  await fact("Waiting messages", "1");
  await expectAccessible();
  for (const width of [1000, 360]) {
    await page.setViewportSize({ width, height: 800 });
    expect(await page.evaluate("document.documentElement.scrollWidth")).toBe(width);
  }

  await button("Confirm: approve").click();
  await shows(3, "You said: To my card");
  await shows(4, "steered");
  await taskIs("idle");
  await link("State").click();
  await region("State").getByText("To my card").waitFor();
  expect(await region("State").innerText()).not.toContain("crash");
});

test("a streaming turn is stopped, and the conversation closed", async () => {
  await open("stop", "A story", "Another story", "A third story", "Bye");
  await shows(1, "Once upon a time");
  await button("Stop turn…").click();
  await confirm("Stop turn");
  await shows(1, "cancelled");
  await shows(2, "Once upon a time");

  // A late confirmation must not stop the next turn.
  await button("Stop turn…").click();
  await dialog().getByText("--turn 2").waitFor();
  await server.post("/v1/conversations/chat/stop?key=stop", { turn: 2 });
  await fact("Current turn", "3, running");
  await confirm("Stop turn");
  await dialog().getByText("Turn 2 has already ended.").waitFor();
  await confirm("Cancel");

  await button("Close conversation…").click();
  await dialog().getByText("discards 1 waiting message and the state").waitFor();
  await confirm("Close conversation");
  await taskIs("closed");
  await shows(4, "discarded");
  await send("stop", "Again");
  await shows(5, "You said: Again");
  await page.getByText("The conversation was closed here.").waitFor();
});

test("a long conversation opens at its running turn, and has pages", async () => {
  const filler = (length: number) => Array.from({ length }, () => "Hi");
  await open("long", ...filler(5), "A refund", ...filler(25));
  await shows(6, "Approval needed");
  await message(2).waitFor({ state: "detached" });
  await link("Earlier messages").click();
  await shows(1, "You said: Hi");
  await link("Later messages").click();
  await shows(31, "waiting");
  expect(await link("Later messages").count()).toBe(0);
});

test("a turn links to its conversation, and a rewind counts the later turns", async () => {
  await open("rewind", "One", "Two", "Three");
  await shows(3, "You said: Three");
  const replaced = await message(3).getByRole("link").innerText();
  await message(1).getByRole("link").click();
  await fact("Key", "rewind");
  expect(await button("Fork").count()).toBe(0);
  await button("Rewind").click();
  await dialog()
    .getByText(/Rerun +2 later turns/)
    .waitFor();
  expect(await dialog().getByText("Child and detached tasks").count()).toBe(0);
  await confirm("Rewind");
  await dialog().waitFor({ state: "hidden" });
  await link("Turn 1 of chat").click();
  const task = message(3).getByRole("link", { name: /^t\w{2}-\w{13}$/ });
  await task.filter({ hasNotText: replaced }).waitFor();
  await shows(3, "You said: Three");
});

test("triggers, undelivered signals and schedule warnings are visible", async () => {
  const signal = { name: "paid", key: `\${{ event.body.order }}` };
  const triggers = {
    placed: { exchange: "shop", routing_key: "order.placed", function: "basket" },
    legacy: { queue: "celery", function: "basket" },
    stripe: { webhook: { verify: "stripe", secret: "whsec_example_secret" }, signal },
  };
  for (const [name, trigger] of Object.entries(triggers)) {
    await server.post(`/v1/triggers/${name}`, trigger, "PUT");
  }
  await server.post("/v1/signals", { name: "paid", key: "late", keep: "1ms" });
  await server.post("/v1/signals", { name: "item", key: "c-7", payload: "tea", start: "basket" });
  // A real error needs a revoked token, and this server has no tokens.
  await page.route("**/v1/triggers", async (route) => {
    const json = await (await route.fetch()).json();
    json.triggers[0].error = "its token was revoked";
    await route.fulfill({ json });
  });
  await page.goto("/tasks/events");
  for (const hasText of [
    /Queue celery.*failing.*revoked/,
    /Exchange shop, routing key order.placed.*basket/,
    /Webhook \/v1\/hooks\/stripe \(stripe\).*paid.*event.body.order/,
  ]) {
    await region("Triggers").getByRole("row").filter({ hasText }).waitFor();
  }
  await region("Expired signals").getByText("late", { exact: true }).waitFor();
  await region("Waiting signals").getByText('"tea"').waitFor();
  await expectAccessible();
  await region("Waiting signals").getByRole("link").click();
  await fact("Key", "c-7");

  await server.post("/v1/schedules/uneven", { cron: "*/7 * * * *", function: "basket" }, "PUT");
  await link("Schedules").click();
  await page.getByText("does not run every 7 minutes").waitFor();
});
