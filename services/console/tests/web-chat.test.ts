// Runs examples/web-chat in a real browser, with its back end, its worker and a real server.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { cp, readFile, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join, resolve } from "node:path";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import type { Page } from "playwright-core";
import { expect, onTestFailed, onTestFinished, test, vi } from "vitest";
import { launchChromium } from "./chromium";
import { Server } from "./server";
import { startWorker } from "./worker";

const EXAMPLE = resolve("../../examples/web-chat");
const WAIT_MS = 30_000;
const source = (name: string) => readFile(join(EXAMPLE, name), "utf8");

async function listen(server = createServer()) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return { server, port: (server.address() as AddressInfo).port };
}

/** An OpenAI-compatible endpoint. The test writes its replies, and they never end. */
async function startModel() {
  const calls: { request: string; say: (content: string) => void }[] = [];
  const { server, port } = await listen();
  server.on("request", async (request, response) => {
    response.writeHead(200, { "content-type": "text/event-stream" });
    const say = (content: string) => {
      const choices = [{ index: 0, delta: { role: "assistant", content } }];
      const chunk = { id: "c", object: "chat.completion.chunk", created: 1, model: "m", choices };
      response.write(`data: ${JSON.stringify(chunk)}\n\n`);
    };
    calls.push({ request: await text(request), say });
  });
  onTestFinished(() => server.close().closeAllConnections());
  return {
    variables: { MODEL: "m", OPENAI_BASE_URL: `http://127.0.0.1:${port}`, OPENAI_API_KEY: "none" },
    nextCall: () => vi.waitUntil(() => calls.shift(), WAIT_MS),
  };
}

async function startBackend({ folder, url }: Server, origin: string): Promise<void> {
  await promisify(execFile)("npm", ["run", "build"], { cwd: EXAMPLE });
  const PYTHONPATH = `${resolve("../../shared/sdks/python/src")}:${EXAMPLE}`;
  const env = { ...process.env, PYTHONPATH, PUBLIC_API_URL: url, TOKEN_LIFETIME: "3s" };
  const command = `-m uvicorn backend:api --port ${new URL(origin).port} --log-level warning`;
  const python = process.env.STANDFAST_TEST_PYTHON ?? "python3";
  const backend = spawn(python, command.split(" "), { cwd: folder, env, stdio: "inherit" });
  onTestFinished(() => void backend.kill("SIGKILL"));
  await vi.waitFor(() => fetch(origin), WAIT_MS);
}

/** Starts the worker with another prompt. Returns a function that kills it. */
async function deploy(
  server: Server,
  prompt: string,
  variables: Record<string, string>,
  edit = (code: string) => code,
) {
  const file = join(server.folder, "agent.py");
  await cp(join(EXAMPLE, "stand_ins.py"), join(server.folder, "stand_ins.py"));
  await writeFile(file, edit(await source("agent.py")).replace('PROMPT = "', `$&${prompt} `));
  const kill = await startWorker(server, file, prompt, variables);
  onTestFinished(kill);
  return kill;
}

const click = (page: Page, name: string) => page.getByRole("button", { name }).click();
const shows = (page: Page, ...texts: string[]) =>
  expect.poll(() => page.locator(".bubble").allTextContents()).toEqual(texts);

test("the back end and its agent have at most 100 lines, and do not poll", async () => {
  const code = (await source("backend.py")) + (await source("agent.py"));
  expect(code.trimEnd().split("\n").length).toBeLessThanOrEqual(100);
  expect(code + (await source("page/main.tsx"))).not.toMatch(/sleep|while |setInterval|setTimeout/);
});

test("a chat survives a reload, an expired token, a killed worker and a new prompt", async () => {
  const reserved = await listen();
  const origin = `http://127.0.0.1:${reserved.port}`;
  const server = await Server.start("--allow-origin", origin, "--claim-length", "4s");
  onTestFinished(() => server.stop());
  const [browser, model] = await Promise.all([launchChromium(), startModel()]);
  onTestFinished(() => browser.close());
  reserved.server.close();
  const [killFirst] = await Promise.all([
    deploy(server, "first-prompt", model.variables),
    startBackend(server, origin),
  ]);
  const context = await browser.newContext({ baseURL: origin });
  const errors: Error[] = [];
  context.on("weberror", (error) => errors.push(error.error()));
  const log: string[] = [];
  context.on("console", (message) => log.push(`${message.location().url}: ${message.text()}`));
  onTestFailed(() => console.error(errors, log));
  const [other, page] = [await context.newPage(), await context.newPage()];
  await Promise.all([other.goto("/?tenant=globex"), page.goto("/?tenant=acme")]);

  await page.getByLabel("Message").fill("Hello");
  await click(page, "Send");
  const first = await model.nextCall();
  first.say("Good");
  await shows(page, "Hello", "Good");
  await page.reload();
  first.say(" morning");
  await shows(page, "Hello", "Good morning");
  // The page asks for a token only when its current one has expired.
  await page.waitForResponse("/api/acme/token");
  first.say(", how");
  await shows(page, "Hello", "Good morning, how");

  await killFirst();
  const killSecond = await deploy(server, "second-prompt", model.variables);
  const second = await model.nextCall();
  expect(second.request).toContain("second-prompt");
  second.say("Good day! How can");
  const stopped = ["Hello", "Good day! How can"];
  await shows(page, ...stopped);
  await click(page, "Stop");
  await page.getByText("Stopped").waitFor();

  await killSecond();
  await deploy(server, "scripted", { MODEL: "" });
  await click(page, "My order arrived broken");
  await page.getByRole("region", { name: "Refund" }).getByText("$49.00").waitFor();
  expect(await other.getByRole("log").textContent()).toBe("How can we help?");
  const colleague = await browser.newPage();
  await colleague.goto(`${origin}/?tenant=acme`);
  await colleague.getByRole("button", { name: "Approve" }).hover();
  await click(page, "Approve");
  await page.getByText("You approved this refund.").waitFor();
  await colleague.getByText("Already answered").waitFor();
  expect(await colleague.getByRole("region").getByRole("button").count()).toBe(0);
  const offer = "Sorry about your desk lamp. I can refund it in full.";
  const refund = ["My order arrived broken", `${offer}\n\nDone. Your refund is on its way.`];
  await page.getByText("Refunded $49.00").waitFor();
  await shows(page, ...stopped, ...refund);
  await Promise.all([page.reload(), other.reload()]);
  await shows(page, ...stopped, ...refund);
  await other.getByText("How can we help?").waitFor();
  expect(await other.getByText("Refunded").count()).toBe(0);

  const read = async (tenant: string, path = "") => {
    const headers = { "standfast-tenant": tenant };
    return (await server.fetch(`/v1/tasks${path}`, { headers })).json();
  };
  const tasks = [{ state: "completed" }, { state: "cancelled" }];
  await expect.poll(() => read("acme")).toMatchObject({ tasks });
  const { events } = await read("acme", `/${(await read("acme")).tasks[0].id}/events`);
  const approval = events.find((it: { type: string }) => it.type === "hold_answered");
  expect(approval.actor).toBe("user:u-17 via user:local/acme");
  expect(await read("globex")).toMatchObject({ tasks: [] });

  // The same page, on an origin that the server does not allow.
  await other.goto(origin.replace("127.0.0.1", "localhost"));
  await other.getByRole("alert").getByText("--allow-origin http://localhost").waitFor();
  expect(errors).toEqual([]);
});

test("a changed refund does not take the place of the one under the pointer", async () => {
  const reserved = await listen();
  const origin = `http://127.0.0.1:${reserved.port}`;
  const server = await Server.start("--allow-origin", origin);
  onTestFinished(() => server.stop());
  const browser = await launchChromium();
  onTestFinished(() => browser.close());
  reserved.server.close();
  // With a second approver, a modified request stays open.
  const terms = '"by": ["end_user", "user:local"], "quorum": 2';
  await Promise.all([
    deploy(server, "scripted", { MODEL: "" }, (code) => code.replace('"by": "end_user"', terms)),
    startBackend(server, origin),
  ]);
  const [page, staff] = [await browser.newPage(), await browser.newPage()];
  await page.goto(origin);
  await click(page, "My order arrived broken");
  const card = page.getByRole("region", { name: "Refund" });
  await card.getByRole("button", { name: "Approve" }).hover();

  await staff.goto(`${server.url}/inbox#token=${server.token}`);
  await click(staff, "Modify");
  await staff.getByLabel("Input (JSON)").fill('{"order": "1042", "cents": 100}');
  await click(staff, "Confirm: modify");
  await card.getByText("This request has changed.").waitFor();
  const answers: string[] = [];
  page.on("request", (it) => it.url().endsWith("/answers") && answers.push(it.method()));
  await page.mouse.down();
  await page.mouse.up();
  expect(await card.locator("strong").textContent()).toBe("$49.00");

  await card.getByRole("button", { name: "Review the new request" }).dblclick();
  await card.getByText("$1.00").waitFor();
  expect(answers).toEqual([]);
  await click(page, "Approve");
  await page.getByText("Refunded $1.00").waitFor();
});
