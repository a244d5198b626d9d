// AI SDK agents inside the turns of a conversation.

import { randomUUID } from "node:crypto";
import {
  convertToModelMessages,
  generateText,
  type ModelMessage,
  streamText,
  ToolLoopAgent,
  tool,
  type UIMessage,
} from "ai";
import { describe, expect, test } from "vitest";
import { z } from "zod";
import { durable, durableModel, type ModelOptions } from "../../src/ai.js";
import { TaskCancelled } from "../../src/index.js";
import { crashAtEveryBoundary, replay, runTurn } from "../../src/testing.js";
import { until } from "../rig.js";
import { AgentRig, MODES } from "./agent-rig.js";
import { messagesOf } from "./portable.js";
import { type Script, scripted } from "./scripted-model.js";

const rig = new AgentRig();
const tools = {
  look: tool({ inputSchema: z.object({}), needsApproval: true, execute: () => "ok" }),
};
const twoLooks: Script = ({ turn }) => (turn < 2 ? { calls: [["look", {}]] } : { text: "Done" });
const done: Script = () => ({ text: "Done", id: 1 });

function outline(messages: { role: string; content: unknown }[] = []): string {
  return messages.map(({ role, content }) => (role === "user" ? content : role)).join(" ");
}

describe.each(MODES)("%s", (mode) => {
  async function define(busy: "queue" | "steer" | "interrupt", script: Script) {
    const { model, requests } = await scripted(script);
    const agent = new ToolLoopAgent(durable({ model, tools }));
    const app = rig.app();
    const chat = app.conversation(
      `chat-${randomUUID()}`,
      async (history: ModelMessage[], content: string) => {
        history.push({ role: "user", content });
        const result = await agent[mode]({ messages: history });
        history.push(...(await messagesOf(result)));
        return result.text;
      },
      { busy },
    );
    rig.serve(app, { cache: { functions: 0 }, graceMs: 0 });
    return { chat, requests };
  }

  test("steering messages reach the model and the history in the same place", async () => {
    const { chat, requests } = await define("steer", twoLooks);
    const task = await rig.waiting(chat.send("k", "a"), "look-1");
    const steering = [await chat.send("k", "b"), await chat.send("k", "a")];
    await rig.answer(task.id, "look-1", "approve");
    await rig.held(task.id, "look-2");
    steering.push(await chat.send("k", "c"));
    await rig.answer(task.id, "look-2", "approve");
    for (const turn of steering) expect(await rig.reply(turn)).toBe("Done");
    const prompt = "a assistant tool b a assistant tool c";
    expect(requests.map((it) => outline(it.messages))).toEqual([
      "a",
      "a assistant tool b a",
      prompt,
    ]);
    expect(outline(await chat.state("k"))).toBe(`${prompt} assistant`);
    expect(await replay(chat, await rig.client.journal(task.id))).toMatchObject({ output: "Done" });
    await rig.reply(chat.send("k", "d"));
    expect(outline(requests.at(-1)?.messages)).toBe(`${prompt} assistant d`);
  });

  test("a turn that is stopped during a tool call keeps its calls and messages", async () => {
    const { chat } = await define("steer", twoLooks);
    const task = await rig.waiting(chat.send("k", "a"), "look-1");
    const steering = await chat.send("k", "b");
    await rig.answer(task.id, "look-1", "approve");
    await rig.held(task.id, "look-2");
    await steering.stop();
    await expect(steering.result()).rejects.toThrow(TaskCancelled);
    expect(outline(await chat.state("k"))).toBe("a assistant tool b assistant tool");
    expect((await rig.client.step(task.id, "main~cleanup-1")).state).toBe("succeeded");
  });

  test.each(["model", "UI"])(
    "the turn after a stop sees finished calls in %s messages",
    async (format) => {
      const { model, requests } = await scripted((it) =>
        it.turn === 0
          ? {
              text: "Paying",
              calls: [
                ["pay", {}],
                ["look", {}],
              ],
            }
          : done(it),
      );
      const pay = tool({ inputSchema: z.object({}), execute: () => "paid" });
      const agent = new ToolLoopAgent(durable({ model, tools: { ...tools, pay } }));
      const app = rig.app();
      const chat = app.conversation(
        `chat-${randomUUID()}`,
        async (history: object[], text: string) => {
          const [isUi, parts] = [format === "UI", [{ type: "text", text }]];
          history.push({ role: "user", ...(isUi ? { id: text, parts } : { content: text }) });
          const messages = isUi ? await convertToModelMessages(history as UIMessage[]) : history;
          return (await agent[mode]({ messages: messages as ModelMessage[] })).text;
        },
      );
      rig.serve(app);
      const turn = chat.send("k", "a");
      const task = await rig.waiting(turn, "look-1");
      await until(async () => (await rig.calls(task.id)).includes("pay-1"));
      await turn.stop();
      await rig.reply(chat.send("k", "b"));
      expect(requests[1]?.messages.map((it) => it.content).join()).toMatch(
        /^a,Paying,"?paid"?,The turn was stopped.*,b$/,
      );
    },
  );

  test("a failed turn keeps its calls, without the result that the provider refused", async () => {
    const { chat, requests } = await define("queue", (it) =>
      it.index === 2 ? { status: 400 } : twoLooks(it),
    );
    const turn = chat.send("k", "a");
    const task = await rig.waiting(turn, "look-1");
    await rig.answer(task.id, "look-1", "approve");
    await rig.held(task.id, "look-2");
    await rig.answer(task.id, "look-2", "approve");
    await rig.held(task.id, "main");
    await turn.stop();
    await rig.reply(chat.send("k", "b"));
    const results = requests[3]?.messages.filter(({ role }) => role === "tool");
    expect(results?.map((it) => it.content)).toEqual(["ok", expect.stringContaining("not kept")]);
  });

  test("a message interrupts a model call", async () => {
    const hangsOnce: Script = (it) => (it.messages.length > 1 ? done(it) : new Promise(() => {}));
    const { chat, requests } = await define("interrupt", hangsOnce);
    await chat.send("k", "a");
    await until(() => requests.length);
    await rig.reply(chat.send("k", "b"));
    expect(outline(await chat.state("k"))).toBe("a b assistant");
  });

  test("other turns read no messages, and do not store the history again", async () => {
    const { chat } = await define("queue", done);
    await chat.send("k", "old".repeat(100));
    const task = await chat.send("k", "b").task();
    await rig.result(task);
    expect(await rig.calls(task.id)).toEqual(["turn.state-1", "model-1", "turn.save-1"]);
    for (const step of ["model-1", "turn.save-1"]) {
      expect(JSON.stringify(await rig.client.step(task.id, step))).not.toContain("oldold");
    }
  });
});

test("a history that a callback replaces gets the messages, and a side call takes none", async () => {
  const { model: plain, requests } = await scripted(done);
  const model = durableModel(plain);
  const chat = rig.app().conversation(
    "chat",
    async (state, content: string) => {
      await generateText({ model, prompt: `Classify ${content}` });
      const messages: ModelMessage[] = [...state.history, { role: "user", content }];
      return streamText({
        model,
        messages,
        onFinish: ({ response }) => {
          state.history = [...messages, ...response.messages];
        },
      }).text;
    },
    { busy: "steer", state: () => ({ history: [] as ModelMessage[] }) },
  );
  const { state } = await runTurn(chat, "a", { messages: ["b"] });
  expect(requests.map((it) => outline(it.messages))).toEqual(["Classify a", "a b"]);
  const second = await crashAtEveryBoundary(chat, "c", { state, messages: ["d"] });
  expect(outline(second.state.history)).toBe("a b assistant c d assistant");
});

test("a history of UI messages gets UI messages", async () => {
  const { model, requests } = await scripted(done);
  const ui = (text: string): UIMessage => ({
    id: text,
    role: "user",
    parts: [{ type: "text", text }],
  });
  const chat = rig.app().conversation(
    "chat",
    async (history: UIMessage[], message: UIMessage | string) => {
      history.push(message as UIMessage);
      await generateText({
        model: durableModel(model),
        messages: await convertToModelMessages(history),
      });
    },
    { busy: "steer" },
  );
  const { state } = await runTurn(chat, ui("a"), { messages: [ui("b"), "c"] });
  expect(outline(requests[0]?.messages)).toBe("a b c");
  expect(state).toEqual([ui("a"), ui("b"), { ...ui("c"), id: "steer-1-2" }]);
});

test("a turn that could not keep a steering message fails before any arrives", async () => {
  const { model } = await scripted(done);
  const define = (options: ModelOptions, keepsHistory = true) =>
    rig.app().conversation(
      "chat",
      async (history: ModelMessage[], { text }: { text: string }) => {
        if (keepsHistory) history.push({ role: "user", content: text });
        await generateText({ model: durableModel(model, options), prompt: text });
      },
      { busy: "steer" },
    );
  const steer = ({ text }: { text: string }) => text;
  const [message, messages] = [{ text: "a" }, [{ text: "b" }]];
  await expect(runTurn(define({}), message)).rejects.toThrow("must be a string or a user message");
  await expect(runTurn(define({ steer }, false), message)).rejects.toThrow("needs a history");
  expect(outline((await runTurn(define({ steer }), message, { messages })).state)).toBe("a b");
  expect((await runTurn(define({ steer: false }), message, { messages })).waiting).toEqual(
    messages,
  );
});

test("a tool can change the state", async () => {
  const { model } = await scripted(() => ({ calls: [["note", {}]] }));
  const chat = rig.app().conversation("chat", async (notes: string[], prompt: string) => {
    const note = tool({ inputSchema: z.object({}), execute: () => notes.push(prompt) });
    await generateText({ ...durable({ model, tools: { note } }), prompt });
  });
  expect((await runTurn(chat, "a")).state).toEqual(["a"]);
});
