// A conversation for `standfast check`. The argument names the signal that it waits for.

import { App, newMessages, waitForSignal } from "standfast";

const app = new App();
const think = app.step("think", (history) => history.length, { queue: "checked" });

async function chat(history, text) {
  history.push(text, ...(await newMessages()));
  await think(history);
  if (text === "wait") await waitForSignal(process.argv[2]);
}

app.conversation("checked", chat, { busy: "steer", queue: "checked" });
await app.run();
