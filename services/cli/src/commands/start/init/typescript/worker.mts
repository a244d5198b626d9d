// Run this with `npx --no standfast dev -- node worker.mts`.

import { app, support } from "./app.mts";

async function runExample(): Promise<void> {
  const task = await support.start({ ticket: "Where is order 17?" });
  console.log(`Task ${task.id} completed: ${await task.result()}`);
}

// Starts an example task with every run. Remove this line for a worker alone.
runExample().catch(console.error);

await app.run({ concurrency: "auto" }); // Until Ctrl-C or SIGTERM.
process.exit();
