// Tasks that leave rejections unhandled or lose their context. A test runner would catch the former.

import { EventEmitter } from "node:events";
import { App, Permanent, waitForSignal } from "../../src/index.ts";

const app = new App();
const events = new EventEmitter();
const decline = app.step("decline", () => Promise.reject(new Permanent("declined")));
const release = app.step("release", () => "released", { cleanup: true });

app.task("late", async () => {
  const charge = (async () => (await decline()).id)();
  await waitForSignal("go");
  await charge;
});

app.task("branches", async () => {
  try {
    const helper = (async () => [await waitForSignal("first")])();
    await waitForSignal("second");
    await helper;
  } finally {
    await release();
  }
});

app.task("emitter", async () => {
  process.send("listening");
  await new Promise((resolve, reject) => {
    events.once("order", () => release().then(resolve, reject));
  });
});

process.on("message", () => events.emit("order"));
await app.run();
