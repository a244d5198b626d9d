// Runs tasks until its client has a WebSocket, and one more. At exit, prints whether that is open.

import { subscribe } from "node:diagnostics_channel";
import { Client } from "standfast";

let socket;
subscribe("http.client.request.created", ({ request }) => {
  if (request.path !== "/v1/connect") return;
  request.on("upgrade", (_, upgraded) => {
    socket = upgraded;
  });
});

const client = new Client();
while (!socket) await client.start("echo", 0).result();
const result = await client.start("echo", "last").result();
process.on("exit", () => console.log(result, socket.destroyed ? "closed" : "open"));
