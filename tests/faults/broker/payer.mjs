// A worker that pays once per step and decides the next step at run time.

import { appendFile } from "node:fs/promises";
import { Worker } from "../../../shared/sdks/typescript/dist/index.js";

const worker = new Worker({ concurrency: 4 });

worker.handler("typescript", async (input, attempt) => {
  const send = async () => {
    await appendFile(process.env.LEDGER, `${attempt.task}/${attempt.step}\n`);
    return "paid";
  };
  await attempt.effect({ name: "pay", class: "irreversible", request: input, send });
  const [uses, ...rest] = input.next;
  if (uses) attempt.addStep({ id: `s${rest.length}`, uses, args: { next: rest } });
});

await worker.run();
