// A task that publishes and waits for a callback. The arguments are its status and that key.

import { App, callback, currentTenant, currentUser, publish } from "standfast";

const [status, key = "status"] = process.argv.slice(2);
const app = new App({ build: status });

async function render() {
  await publish(`${currentTenant()}.${currentUser()}`, true);
  await publish(key, status);
  const done = await callback();
  await publish("url", done.url);
  const body = await done.result();
  await publish("last", status);
  return body;
}

app.task("render", render, { queue: "render", sensitive: ["card"] });
await app.run();
