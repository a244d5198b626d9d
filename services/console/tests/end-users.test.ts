// Approval links, tenants and sensitive values, in a real browser against a real server.

import { expect, onTestFinished, test, vi } from "vitest";
import { button, errors, expectAccessible, page, region, server, useBrowser } from "./browser";
import { startWorker } from "./worker";

useBrowser();

const headers = { "standfast-tenant": "acme", "standfast-user": "u-17" };
const APPROVAL = { uses: "approval", with: { says: "Refund <b>$49</b> for order 17?" } };
const says = (text: string) => page.getByText(text).first().waitFor();
const read = async (path: string) => (await server.fetch(`/v1/tasks/${path}`)).text();

async function post(path: string, data: object) {
  const response = await page.request.post(`/v1/${path}`, {
    data,
    headers: { ...headers, Authorization: `Bearer ${server.token}` },
  });
  expect(response.ok(), await response.text()).toBe(true);
  return response.json();
}

async function openLink(step: object, expires = "1h"): Promise<string> {
  const { id: task } = await post("tasks", { kind: "ask", steps: [{ id: "ask", ...step }] });
  const create = () => post("scoped-tokens", { task, step: "ask", expires });
  await page.goto((await vi.waitFor(create, 30_000)).path);
  return task;
}

test("an approval link decides only when its user confirms, and only once", async () => {
  const requests: string[] = [];
  page.on("request", (it) => requests.push(`${it.method()} ${new URL(it.url()).pathname}`));
  await page.setViewportSize({ width: 360, height: 700 });
  const task = await openLink(APPROVAL);
  await says(APPROVAL.with.says);
  await button("Approve").click();
  await expectAccessible();
  expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBeLessThan(361);
  expect(await page.getByRole("link").count()).toBe(0);
  expect([...new Set(requests.filter((it) => it.includes("/v1/")))]).toEqual(["GET /v1/scope"]);
  await button("Confirm: approve").click();
  await says("Your approval was recorded");
  await expect.poll(() => read(task)).toContain('"state":"completed"');
  await page.reload();
  await says("no longer open");
});

test("a link can respond and reject, and says when it has expired", async () => {
  const schema = { type: "object", properties: { seats: { type: "integer" } } };
  const asking = await openLink({ uses: "input", with: { says: "How many?", schema } });
  await button("Respond").click();
  await page.getByLabel("seats").fill("3");
  await button("Confirm: respond").click();
  await says("Your response was recorded");
  expect(await read(`${asking}/steps/ask`)).toContain('{"seats":3}');

  const rejected = await openLink(APPROVAL);
  await button("Reject").click();
  await page.getByLabel("Note").fill("Too much");
  await button("Confirm: reject").click();
  await says("Your rejection was recorded");
  expect(await read(`${rejected}/events`)).toContain("Too much");

  await openLink(APPROVAL, "1ms");
  await says("has expired");
  await page.goto("/approve");
  await says("is not valid");
  expect(errors.splice(0).map((it) => /\d{3}/.exec(it)?.[0])).toEqual(["401"]);
});

test("an approver is warned of an abandoned effect that may have been sent", async () => {
  onTestFinished(await startWorker(server, "refund.py"));
  const { id: task } = await post("tasks", { function: "apologize", input: { order: "A-1" } });
  const warning = page.locator("dt:text-is('Possibly sent') + dd");
  await page.goto(`/tasks/${task}`);
  await warning.getByText(`${task}/`).waitFor();
  await page.goto((await post("scoped-tokens", { task, step: "refund-2" })).path);
  await says("Approval needed");
  await warning.getByText("An earlier call may have sent this request").waitFor();
});

test("a task shows its tenant and published values, and sensitive ones on request", async () => {
  onTestFinished(await startWorker(server, "tenant.py"));
  const card = "4242-4242-4242-4242";
  const { id } = await post("tasks", { function: "charge", input: { card } });
  await page.goto(`/tasks/${id}`);
  await page.locator("dt:text-is('Tenant') + dd:text-is('acme')").waitFor();
  await region("Published values").getByText("authorizing").waitFor();
  await post(`tasks/${id}/signals`, { name: "go" });
  await region("Published values").getByText("captured").waitFor();
  const reveal = page.getByRole("switch", { name: "Show sensitive values" });
  for (const maskAgain of [() => reveal.click(), () => page.reload()]) {
    await reveal.click();
    await says(`charged ${card}`);
    await maskAgain();
    await says("charged [masked]");
    expect(await page.content()).not.toContain(card);
  }

  await reveal.click();
  await page.getByRole("heading", { name: `charge card: ${card}` }).waitFor();
  await page.getByRole("link", { name: "Tasks", exact: true }).click();
  await page.getByRole("link", { name: "card: [masked]" }).waitFor();

  const json = { principal: "user:u-17", roles: ["publisher"] };
  await page.route("**/v1/session", (route) => route.fulfill({ json }));
  await page.reload();
  await page.locator(".principal", { hasText: "user:u-17" }).waitFor();
  expect(await reveal.count()).toBe(0);
});
