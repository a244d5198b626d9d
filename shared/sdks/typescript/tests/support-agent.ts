// A support agent that refunds two orders, each after approval.

import { type App, Rejected } from "../src/index.js";

interface Refund {
  order: string;
  cents: number;
}

interface Message {
  role: string;
  content: string;
  refunds?: Refund[];
}

export function supportAgent(app: App) {
  const sent: Refund[] = [];
  const think = app.step(
    "think",
    ({ messages }: { messages: Message[] }): Message => {
      const content = messages.at(-1)?.content ?? "";
      const refunds = ["17", "18"].map((order) => ({ order, cents: 500 }));
      return { role: "assistant", content, ...(messages.length === 1 && { refunds }) };
    },
    { retry: 5 },
  );
  const refund = app.step(
    "refund",
    (request: Refund) => {
      sent.push(request);
      return `refunded ${request.cents}`;
    },
    { effect: "irreversible", approval: true },
  );
  const explain = (error: unknown) => {
    if (error instanceof Rejected && error.by) return `rejected: ${error.note}`;
    throw error;
  };
  const support = app.task(
    "support",
    async ({ ticket }: { ticket: string }) => {
      const messages: Message[] = [{ role: "user", content: ticket }];
      for (;;) {
        const reply = await think({ messages });
        if (!reply.refunds) return reply.content;
        const receipts = await Promise.all(reply.refunds.map((it) => refund(it).catch(explain)));
        messages.push(reply, { role: "tool", content: receipts.join(", ") });
      }
    },
    { lease: { limits: { usd: 2 } } },
  );
  return { support, refund, sent };
}
