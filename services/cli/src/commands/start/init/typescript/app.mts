// A support agent as a durable function. worker.mts runs it.

import { App } from "standfast";

// The name is also the app's queue, so other apps never run its tasks.
export const app = new App({ name: "my-app" });

type Decision = { action: "lookUp" | "refund"; order: string } | { action: "reply"; text: string };

// Steps do the I/O. Their results are stored, so a finished step is not repeated after a crash.
const think = app.step(
  "think",
  // Chooses the next action. Replace this with a call to your model.
  async ({ ticket, notes }: { ticket: string; notes: string[] }): Promise<Decision> => {
    if (notes.length > 0) return { action: "reply", text: notes.join(" ") };
    return { action: /refund/i.test(ticket) ? "refund" : "lookUp", order: "17" };
  },
  { retry: 5 },
);

const lookUp = app.step(
  "look_up",
  async ({ order }: { order: string }) => `Order ${order} has shipped.`,
  { retry: 5 },
);

// Waits for an approval, and is never repeated automatically.
const refund = app.step(
  "refund",
  async ({ order }: { order: string }) => `Order ${order} was refunded.`,
  { effect: "irreversible", approval: true, timeout: "30s" },
);

// A task may be replayed, so it must make the same calls when its steps return the same results.
export const support = app.task("support", async ({ ticket }: { ticket: string }) => {
  const notes: string[] = [];
  for (;;) {
    const decision = await think({ ticket, notes });
    if (decision.action === "reply") return decision.text;
    const tool = decision.action === "refund" ? refund : lookUp;
    notes.push(await tool({ order: decision.order }));
  }
});
