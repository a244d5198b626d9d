// The TypeScript worker of the chaos run. It lacks the Python worker's `noted` handler, so their
// queue has mixed handler sets. It records each attempt in the file STANDFAST_LEDGER.

import { appendFileSync } from "node:fs";
import { NotSent, Worker } from "../../../shared/sdks/typescript/dist/index.js";

const TIMEOUT_MS = 30_000;

const worker = new Worker({ queues: ["outside"], concurrency: 4, graceMs: 5_000 });

async function call(url, options) {
  const response = await fetch(url, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });
  await response.arrayBuffer();
  return response.status;
}

function receipt(status) {
  if (status >= 300) throw new Error(`the shop returned ${status}`);
  return { status };
}

worker.handler("order", ({ url, ...effect }, attempt) => {
  const { task, step, round, number } = attempt;
  appendFileSync(process.env.STANDFAST_LEDGER, `${task}/${step} ${round} ${number}\n`);
  return attempt.effect({
    ...effect,
    request: { url },
    async send(key) {
      const headers = { "Idempotency-Key": key };
      const status = await call(url, { method: "POST", body: "{}", headers });
      if (status === 409 || status === 429) throw new NotSent(`the shop returned ${status}`, true);
      return receipt(status);
    },
    async check() {
      const status = await call(url);
      return status === 404 ? undefined : receipt(status);
    },
  });
});

await worker.run();
