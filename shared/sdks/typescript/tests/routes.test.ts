// The generated client methods, against a real server.

import { expect, test } from "vitest";
import { collect, ReverseProxy, Rig, until } from "./rig.js";

const rig = new Rig();
const WAIT = { id: "go", uses: "signal", with: { name: "go" } };

test("tasks are amended and cancelled in bulk", async () => {
  const { client } = rig;
  await rig.work({ echo: (input) => input });
  const plan = { kind: "bulk", steps: [WAIT, { id: "say", uses: "echo", needs: ["go"] }] };
  const first = await client.startPlan(plan);
  const others = await Promise.all([1, 2, 3].map(() => client.startPlan(plan)));
  await client.amend(first.id, { goal: "Say hi", inputs: { say: { text: "hi" } } });
  await first.signal("go");
  expect(await first.wait()).toMatchObject({ goal: "Say hi", state: "completed" });
  expect((await client.step(first.id, "say")).output).toEqual({ text: "hi" });
  expect((await collect(client.steps(first.id))).map(({ id }) => id)).toEqual(["go", "say"]);

  const filter = { kind: "bulk" };
  expect(await client.countStops({ filter })).toMatchObject({ tasks: 3 });
  await expect(client.stopMany({ filter, expected: 2 })).rejects.toThrow("expected 2");
  expect(await client.stopMany({ filter, expected: 3 })).toMatchObject({ stopped: 3 });
  for (const other of others) expect((await other.wait()).state).toBe("cancelled");
});

test("child tasks are listed", async () => {
  const plan = { kind: "child", steps: [WAIT] };
  const steps = [{ id: "each", uses: "task", with: { plan, each: [1, 2] } }];
  const { id } = await rig.client.submit({ kind: "parent", steps });
  await until(async () => (await collect(rig.client.children(id))).length === 2);
  const children = await collect(rig.client.stepChildren(id, "each"));
  expect(children.map(({ index }) => index)).toEqual([0, 1]);
});

test("webhooks are added, rotated and removed", async () => {
  const { client } = rig;
  const { url } = await new ReverseProxy().start(rig.server.url);
  const added = await client.addWebhook("audit", `${url}/healthz`, { events: ["task.failed"] });
  expect(await client.webhooks()).toEqual([added.webhook]);
  const rotated = await client.rotateWebhook("audit", { overlap_ms: 1000 });
  expect(rotated.secret).not.toBe(added.secret);
  expect((await client.enableWebhook("audit")).disabled).toBe(false);
  expect(await client.removeWebhook("audit")).toBe(true);
  expect(await client.removeWebhook("audit")).toBe(false);
});

test("a path parameter is text", async () => {
  const { id } = await rig.client.submit({ kind: "waiting", steps: [WAIT] });
  for (const name of [`${id}/explain`, `${id}?a=b`, `${id}#`, `../tasks/${id}`]) {
    await expect(rig.client.get(name)).rejects.toMatchObject({ type: "not_found" });
  }
});
