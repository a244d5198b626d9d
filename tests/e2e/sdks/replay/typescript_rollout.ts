// The application of `rollouts.py`. `ROLLOUT_CHANGES` lists the changes that this build has.

import { appendFileSync } from "node:fs";
import { App, patched, waitForSignal } from "standfast";

const changes = (process.env.ROLLOUT_CHANGES ?? "").split(" ").filter(Boolean);
const app = new App();

interface Order {
  id: number;
  note?: string | undefined;
}

function record(step: string, { id }: Order): void {
  appendFileSync("ledger", `${JSON.stringify([step, id, changes.length > 0])}\n`);
}

const check = app.step("check", (order: Order) => record("check", order));

for (const change of ["patched", "field", "prompt", "inserted", "renamed"]) {
  const has = (name: string) => name === change && changes.includes(name);
  const draft = app.step(`draft_${change}`, ({ prompt }: Order & { prompt: string }) => prompt, {
    editable: ["prompt"],
  });
  const refund = app.step(
    has("renamed") ? "pay_back" : `refund_${change}`,
    (order: Order) => record("refund", order),
    { effect: "irreversible", approval: true },
  );
  app.task(change, async ({ order: id }: { order: number }) => {
    const order: Order = has("field") ? { id, note: undefined } : { id };
    await waitForSignal("p0");
    await draft({ ...order, prompt: has("prompt") ? "Be brief" : "Be kind" });
    await waitForSignal("p1");
    if (has("inserted") || (has("patched") && patched("c"))) await check(order);
    await refund(order);
    await waitForSignal("p3");
  });
}

await app.run();
