// A new call does not repeat the effect of a failed one, on a server and in the test kit.

import { randomUUID } from "node:crypto";
import { generateText, type ModelMessage, stepCountIs, ToolLoopAgent, tool } from "ai";
import { expect, test } from "vitest";
import { z } from "zod";
import { durable } from "../src/ai.js";
import { currentAttempt, Permanent, waitForSignal } from "../src/index.js";
import { runTask } from "../src/testing.js";
import { AgentRig } from "./ai/agent-rig.js";
import { contextOf, messagesOf } from "./ai/portable.js";
import { scripted } from "./ai/scripted-model.js";
import { until } from "./rig.js";

const rig = new AgentRig();

/** Deduplicates by key, and loses its first response. */
class Provider {
  keys: unknown[] = [];

  refund(key: unknown): number {
    if (this.keys.push(key) === 1) throw new Permanent("no response");
    return new Set(this.keys).size;
  }
}

test.each(["declared", "inner"])(
  "a %s effect keeps its key until a call succeeds",
  async (kind) => {
    const [app, provider] = [rig.app(), new Provider()];
    const send = (key: unknown) => provider.refund(key);
    const refund = app.step(
      `refund-${kind}`,
      (request: number, attempt) =>
        kind === "declared"
          ? send(attempt.effectKey)
          : attempt.effect({ name: "refund", class: "idempotent", request, send }),
      kind === "declared" ? { effect: "idempotent" } : {},
    );
    const job = app.task(`job-${kind}`, async () => {
      await refund(5).catch(() => {});
      return [await refund(5), await refund(5)];
    });
    expect((await runTask(job, undefined)).output).toEqual([1, 2]);
    provider.keys = [];
    rig.serve(app);
    await rig.online(job.name);
    expect(await rig.result(await job.start())).toEqual([1, 2]);
  },
);

test("a step that fails after paying passes its receipt to an identical call", async () => {
  const [app, paid] = [rig.app(), [] as string[]];
  const pay = app.step("pay", async (request: number, attempt) => {
    await attempt.effect({
      name: "pay",
      class: "irreversible",
      request,
      send: (it) => paid.push(it),
    });
    throw new Permanent("failed after paying");
  });
  const job = app.task("paying", async () => {
    for (const cents of [5, 6, 5]) await pay(cents).catch(() => {});
  });
  await runTask(job, undefined);
  rig.serve(app);
  await rig.online(job.name);
  await rig.result(await job.start());
  expect(paid).toHaveLength(4);
});

test.each(["declared", "inner"])("a retry takes a late receipt: %s effect", async (kind) => {
  const [app, keys] = [rig.app(), [] as unknown[]];
  const [front, queue] = [`front-${kind}`, `bank-${kind}`];
  const send = (key: unknown) => keys.push(key);
  const pay = app.step(
    `late-${kind}`,
    (request: number, attempt) =>
      kind === "declared"
        ? send(attempt.effectKey)
        : attempt.effect({ name: "pay", class: "irreversible", request, send }),
    kind === "declared" ? { queue, effect: "idempotent" } : { queue },
  );
  const job = app.task(
    `impatient-${kind}`,
    async () => {
      const first = new AbortController();
      await Promise.race([pay(5, { signal: first.signal }), waitForSignal("timeout")]);
      first.abort();
      return pay(5);
    },
    { queue: front },
  );
  const stop = rig.serve(app, { queues: [front] });
  await rig.online(job.name);
  const handle = await job.start();
  await rig.suspended(handle.id, "signal.timeout-1");
  // Both calls settle while the function has no worker.
  await stop();
  await handle.signal("timeout");
  rig.serve(app, { queues: [queue] });
  const stateOfFirst = async () => (await rig.client.step(handle.id, `late-${kind}-1`)).state;
  await until(async () => (await stateOfFirst()) === "succeeded");
  rig.serve(app, { queues: [front] });
  expect(await rig.result(handle)).toBe(1);
  expect(keys).toHaveLength(1);
});

const bank = { keys: [] as unknown[] };

test("a model that tries a tool again in the next turn sends the same key", async () => {
  const { model } = await scripted(({ messages }) =>
    messages.at(-1)?.role === "user" ? { calls: [["refund", { cents: 5 }]] } : { text: "Done" },
  );
  const refund = tool({ inputSchema: z.object({ cents: z.number() }), execute: () => send() });
  const tools = { refund: { effect: "idempotent" } } as const;
  const agent = new ToolLoopAgent(durable({ model, tools: { refund } }, { tools }));
  const app = rig.app();
  const chat = app.conversation(
    `chat-${randomUUID()}`,
    async (history: ModelMessage[], content: string) => {
      history.push({ role: "user", content });
      history.push(...(await messagesOf(await agent.generate({ messages: history }))));
    },
  );
  rig.serve(app);
  for (const text of ["Refund", "Try again", "One more"]) await rig.reply(chat.send("k", text));
  expect(bank.keys.map((key) => key === bank.keys[0])).toEqual([true, true, false]);
});

function send(): string {
  if (bank.keys.push(currentAttempt().effectKey) === 1) throw new Error("no response");
  return "refunded";
}

test("a tool that is tried again with another context is held", async () => {
  const { model } = await scripted(({ turn }) =>
    turn < 2 ? { calls: [["refund", {}]] } : { text: "Done" },
  );
  const app = rig.app();
  const job = app.task("counting", () => {
    const execute = (_: object, options: object): string => {
      throw new Error(`no response to call ${++contextOf<{ calls: number }>(options).calls}`);
    };
    const tools = { refund: tool({ inputSchema: z.object({}), execute }) };
    const agent = durable({ model, tools }, { toolDefaults: { effect: "idempotent" } });
    const settings = { ...agent, experimental_context: { calls: 0 }, stopWhen: stepCountIs(3) };
    return generateText({ ...settings, prompt: "Hi" }).then(({ text }) => text);
  });
  await expect(runTask(job, undefined)).rejects.toThrow(/refund-2: .*\(effect_changed\)/);
  rig.serve(app);
  await rig.online(job.name);
  await expect((await job.start()).result()).rejects.toMatchObject({ reason: "effect_changed" });
});
