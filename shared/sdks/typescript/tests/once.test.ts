// A step with `once` sends its effect at most once for a key, across tasks.

import { expect, test } from "vitest";
import { callOptions } from "../src/floor.js";
import { NotSent } from "../src/index.js";
import { runTask } from "../src/testing.js";
import { AgentRig } from "./ai/agent-rig.js";

const rig = new AgentRig();
// biome-ignore lint/suspicious/noTemplateCurlyInString: a template for the server
const once = "refund:${{ args.order }}";

test("tasks that race share one refund", async () => {
  const [app, sent] = [rig.app(), [] as string[]];
  const release = app.step("release", () => {}, { retry: 5 });
  const refund = app.step("refund", ({ order }: { order: string }) => sent.push(order), {
    once,
    undo: release,
  });
  const ticket = app.task("ticket", () => refund({ order: "A-17" }));
  rig.serve(app);
  await rig.online(ticket.name);
  const handles = await Promise.all([1, 2, 3, 4].map(() => ticket.start()));
  expect(await Promise.all(handles.map((it) => rig.result(it)))).toEqual([1, 1, 1, 1]);
  expect(sent).toEqual(["A-17"]);
});

test("the kit shares a key between calls, and a call cannot change it", async () => {
  const [app, sent] = [rig.app(), [] as string[]];
  const refund = app.step("refund-kit", ({ order }: { order: string }) => sent.push(order), {
    once: { key: once, for: "1h" },
  });
  const ticket = app.task("ticket-kit", () =>
    Promise.all(["A", "A", "B"].map((order) => refund({ order }))),
  );
  const { output } = await runTask(ticket, undefined);
  expect(output?.[0]).toBe(output?.[1]);
  expect(sent.toSorted()).toEqual(["A", "B"]);
  expect(() => callOptions("refund", { once }, { once: "other" })).toThrow("`once` would weaken");
});

test("a refusal frees the key of an idempotent step", async () => {
  class Declined extends NotSent {
    isPermanent = true;
  }
  const app = rig.app();
  const charge = app.step(
    "charge",
    ({ card }: { order: string; card: string }) => {
      if (card === "expired") throw new Declined();
      return card;
    },
    { once, effect: "idempotent" },
  );
  const checkout = app.task("checkout", async () => {
    await charge({ order: "A", card: "expired" }).catch(() => {});
    return charge({ order: "A", card: "valid" });
  });
  expect((await runTask(checkout, undefined)).output).toBe("valid");
});
