// A task's own code cannot send requests, because every replay would repeat them.

import { expect, test } from "vitest";
import { AmqpPublisher } from "../src/amqp.js";
import { runStep } from "../src/index.js";
import { FunctionRig } from "./function-rig.js";

const rig = new FunctionRig();

test("every kind of request is refused, but works in a step", async () => {
  const app = rig.app();
  const { client } = app;
  const publisher = new AmqpPublisher({ url: rig.server.url.replace("http", "amqp") }); // Never connects.
  let paid = 0;
  const payout = app.task("payout", () => runStep("pay", () => ++paid));
  const chat = app.conversation("chat", (_: string[], text: string) => text);
  const order = app.task("order", async () => {
    const task = await payout.start();
    const requests = {
      start: () => client.startFunction("payout"),
      startOrSignal: () => payout.startOrSignal("k", "go"),
      read: () => client.get(task.id),
      list: () => Array.fromAsync(client.list()),
      result: () => task.result(),
      stream: () => Array.fromAsync(task.stream()),
      cancel: () => task.cancel(),
      signal: () => task.signal("go"),
      message: () => chat.send("k", "hello"),
      publish: () => publisher.stop(task.id),
    };
    for (const [name, request] of Object.entries(requests)) {
      await expect(request(), name).rejects.toThrow("make it in app.step() or runStep()");
    }
    return runStep("wait", () => task.result());
  });
  rig.serve(app);
  expect(await rig.result(await order.start())).toBe(1);
  expect(paid).toBe(1);
});
