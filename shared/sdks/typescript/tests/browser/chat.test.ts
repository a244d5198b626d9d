// The `useChat` transport, with the chat class of both AI SDK versions and a real server.

import * as v6 from "ai";
import * as v7 from "ai-v7";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { type ScopedClient, StandfastChatTransport } from "../../src/browser/index.js";
import { until } from "../rig.js";
import { conversation, PATIENT } from "./rig.js";

type Message = v6.UIMessage;

class State implements v6.ChatState<Message> {
  status: v6.ChatStatus = "ready";
  error: Error | undefined;
  messages: Message[] = [];
  snapshot = <T>(value: T) => structuredClone(value);
  pushMessage = (message: Message) => void this.messages.push(this.snapshot(message));
  popMessage = () => void this.messages.pop();
  replaceMessage = (index: number, message: Message) => {
    this.messages = this.messages.with(index, this.snapshot(message));
  };
}

const textOf = ({ parts }: Message) =>
  parts.map((part) => (part.type === "text" ? part.text : `[${part.type}]`)).join("");

describe.each([
  ["6", v6.AbstractChat],
  ["7", v7.AbstractChat as unknown as typeof v6.AbstractChat],
])("ai %s", (_, AbstractChat) => {
  class Chat extends AbstractChat<Message> {}

  function mount(client: ScopedClient) {
    const transport = new StandfastChatTransport(client) satisfies v7.ChatTransport<v7.UIMessage>;
    const callbacks = { onFinish: vi.fn(), onError: vi.fn() };
    const chat = new Chat({ transport, state: new State(), ...callbacks });
    const detach = transport.attach<Message>((update) => {
      chat.messages = update(chat.messages);
    }, chat.resumeStream);
    onTestFinished(detach);
    const shows = (...expected: [v6.ChatStatus, ...string[]]) =>
      expect.poll(() => [chat.status, ...chat.messages.map(textOf)], PATIENT).toEqual(expected);
    const send = (text: string) => chat.sendMessage({ text });
    return { chat, detach, shows, send, ...callbacks };
  }

  test("a reply streams to every tab, and a retry replaces its text", async () => {
    const { client, model } = await conversation();
    const page = mount(client());
    const other = mount(client());
    await page.send("hi");
    void page.send("stream");
    const history = ["hi", "echo hi", "stream"];
    const first = await model();
    first.emit("Wrong");
    for (const tab of [page, other]) await tab.shows("streaming", ...history, "Wrong");
    first.fail(new Error("overloaded"));
    const second = await model();
    second.emit({ type: "reasoning", text: "Hm" }, { type: "text", text: "Ri" }, "ght");
    await page.shows("streaming", ...history, "[reasoning]Right");
    second.emit({ type: "tool_call", name: "search" });
    second.finish("Right");
    const reply = "[reasoning]Right[data-chunk]";
    for (const tab of [page, other, mount(client())]) await tab.shows("ready", ...history, reply);
    const finished = page.onFinish.mock.calls.filter(([it]) => it.finishReason === "stop");
    expect(finished.map(([it]) => textOf(it.message))).toEqual(["echo hi", reply]);
  });

  test("a retry without chunks replaces the text with the result", async () => {
    const { client, model } = await conversation();
    const page = mount(client());
    void page.send("stream");
    const first = await model();
    first.emit("Wrong");
    await page.shows("streaming", "stream", "Wrong");
    first.fail(new Error("overloaded"));
    (await model()).finish("Right");
    await page.shows("ready", "stream", "Right");
  });

  test("only the user's stop ends the turn, also after a reload", async () => {
    const { client, model, proxy } = await conversation();
    const before = mount(client());
    void before.send("stream");
    const { emit } = await model();
    emit("One");
    await before.shows("streaming", "stream", "One");
    // `useChat` 7 does this when it unmounts.
    void before.chat.stop();
    before.detach();

    const page = mount(client());
    await page.shows("streaming", "stream", "One");
    void page.chat.resumeStream();
    emit(" two");
    await page.shows("streaming", "stream", "One two");
    expect(proxy.count("/stop")).toBe(0);
    await page.chat.stop();
    const metadata = () => page.chat.lastMessage?.metadata;
    await expect.poll(metadata, PATIENT).toEqual({ turn: 1, state: "cancelled" });
    await page.send("hi");
    await page.shows("ready", "stream", "One two", "hi", "echo hi");
  });

  test("a stop applies to a message that is still being sent", async () => {
    const { client, proxy } = await conversation();
    const own = client();
    const page = mount(own);
    proxy.outage = 503;
    void page.send("stream");
    await page.shows("submitted", "stream");
    await page.chat.stop();
    proxy.outage = undefined;
    await until(() => own.getSnapshot().turns[0]?.state === "cancelled");
    await page.shows("ready", "stream");
  });

  test("queued messages, edits and a close keep the server's order", async () => {
    const { client, model, backend } = await conversation();
    const page = mount(client());
    page.chat.messages = [{ id: "g", role: "assistant", parts: [{ type: "text", text: "Hi" }] }];
    void page.send("stream");
    const { emit, finish } = await model();
    void page.send("next");
    emit("One");
    await page.shows("streaming", "Hi", "stream", "One", "next");
    finish("One");
    await page.shows("ready", "Hi", "stream", "One", "next", "echo next");
    await (await backend.send("k", "stream", { id: page.chat.messages[1]?.id ?? "" })).edit("new");
    await page.shows("ready", "Hi", "new", "echo new", "next", "echo next");
    void page.send("stream");
    await model();
    await backend.close("k");
    await page.shows("ready", "Hi");
  });

  test("failures and unsupported requests are the chat's errors", async () => {
    const { client, token, proxy } = await conversation();
    const page = mount(client({ token: () => token({ can: ["stream", "send"] }) }));
    const error = () => page.onError.mock.lastCall?.[0].message;
    await page.send("fail");
    expect(error()).toBe("the reply failed");
    await page.chat.sendMessage({
      files: [{ type: "file", mediaType: "text/csv", url: "data:," }],
    });
    expect(error()).toContain("`payload`");
    proxy.outage = 400;
    await page.send("hi");
    proxy.outage = undefined;
    await page.chat.regenerate();
    await page.shows("ready", "fail", "hi", "echo hi");
    await page.chat.regenerate();
    expect(error()).toContain("cannot edit a message or regenerate");
    await page.shows("error", "fail", "hi", "echo hi");
    void page.send("stream");
    await until(() => page.chat.status === "submitted");
    await page.chat.stop();
    await expect.poll(error, PATIENT).toContain("without `stop`");
    page.detach();
    await page.send("hi");
    expect(error()).toContain("transport.attach");
    await mount(client({ token: "wrong" })).shows("error");
  });
});
