// Conversations on a real server.

import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import { inspect, promisify } from "node:util";
import { describe, expect, expectTypeOf, onTestFinished, test } from "vitest";
import { z } from "zod";
import {
  type Attempt,
  Client,
  type Conversation,
  type ConversationOptions,
  continueAsNew,
  conversationKey,
  newMessages,
  Permanent,
  QueueFull,
  ResultTimeout,
  runStep,
  TaskBlocked,
  TaskCancelled,
  ValidationError,
  waitForSignal,
} from "../src/index.js";
import { ReplayMismatch, replay } from "../src/testing.js";
import { FunctionRig } from "./function-rig.js";
import { BINARY, collect, gate, ReverseProxy, until } from "./rig.js";

const rig = new FunctionRig();
const unique = () => `chat-${randomUUID()}`;

/** Messages are commands: `wait`, `pay`, `ask`, `fail`, or anything else. */
function define(options: ConversationOptions<string[], number> = {}) {
  const app = rig.app();
  const paid: string[] = [];
  const pay = app.step("pay", () => void paid.push("refund"), { effect: "irreversible" });
  const think = app.step(
    "think",
    (history: string[], attempt) => {
      attempt.emit(history.at(-1));
      return history.length;
    },
    { cost: { usd: 1 } },
  );
  const chat = app.conversation(
    unique(),
    async (history: string[], text: string) => {
      history.push(text);
      if (text.includes("pay")) await pay({}, { approval: text.includes("ask") });
      if (text.includes("wait")) await waitForSignal("go");
      if (text.includes("fail")) throw new Permanent("no");
      history.push(...(await newMessages<string>()));
      return think(history);
    },
    { ...options, queue: unique() },
  );
  return { app, chat, paid };
}

describe.each([100, 0])("with a cache of %d functions", (functions) => {
  const cached = { cache: { functions } };

  test("messages that are sent before any worker run in order and once", async () => {
    const { app, chat } = define();
    expect([await chat.state("a/1"), await chat.info("a/1"), await chat.stop("a/1")]).toEqual([
      [],
      undefined,
      false,
    ]);
    const turns = await Promise.all(
      [..."abac"].map((id) => chat.send("a/1", id.repeat(300), { id })),
    );
    expect(turns.map((it) => it.duplicate)).toEqual([false, false, true, false]);
    const last = chat.send("a/1", "wait");
    await expect(last.result({ timeoutMs: 0 })).rejects.toThrow(ResultTimeout);
    await expect(last.result({ timeoutMs: 50 })).rejects.toThrow("conversation show");
    await expect(last.task({ signal: AbortSignal.timeout(1) })).rejects.toThrow("aborted");
    rig.serve(app, cached);
    expect(await Promise.all(turns.map((it) => rig.reply(it)))).toEqual([1, 2, 1, 3]);
    await (await rig.waiting(last)).signal("go");
    expect([await rig.reply(last), await last.result({ timeoutMs: 0 })]).toEqual([4, 4]);
    const history = [...[..."abc"].map((it) => it.repeat(300)), "wait"];
    expect(await chat.state("a/1")).toEqual(history);
    const { id } = await last.task();
    expect((await rig.client.step(id, "think-1")).input).toEqual(history);
    expect((await rig.client.step(id, "turn.save-1")).output).toMatchObject({ value: ["wait"] });
  });

  test("steering messages join the running turn, also after a rewind", async () => {
    const { app, chat } = define({ busy: "steer" });
    rig.serve(app, cached);
    const first = await rig.waiting(chat.send("k", "wait"));
    const later = [await chat.send("k", "a"), await chat.send("k", "b")];
    await first.signal("go");
    for (const turn of later)
      expect([await rig.reply(turn), (await turn.task()).id]).toEqual([3, first.id]);
    await rig.rewind(first.id, { to: "turn.messages-1" });
    await rig.result(first);
    expect(await rig.reply(chat.send("k", "c"))).toBe(4);
    expect(await chat.state("k")).toEqual(["wait", "a", "b", "c"]);
  });

  test("interrupted turns keep their messages", async () => {
    const { app, chat, paid } = define({ busy: "interrupt" });
    const early = [await chat.send("k", "pay"), await chat.send("k", "b")];
    const last = await chat.send("k", "wait");
    rig.serve(app, cached);
    await rig.waiting(last);
    expect(await rig.reply(chat.send("k", "d"))).toBe(4);
    for (const turn of [...early, last]) await expect(turn.result()).rejects.toThrow("interrupted");
    expect(paid).toEqual([]);
  });

  test("a stop saves the changes of all branches, and a late one ends no other turn", async () => {
    const app = rig.app().middleware((_, next) => next());
    const release = app.step("release", () => "released", { cleanup: true });
    const chat = app.conversation(unique(), async (log: string[], text: string) => {
      log.push(text);
      const branch = waitForSignal("go").finally(async () => log.push(await release()));
      await Promise.race([waitForSignal("other"), branch]);
    });
    rig.serve(app, cached);
    const [first, second] = [chat.send("k", "a"), chat.send("k", "b")];
    await rig.waiting(first);
    expect(await chat.stop("k")).toBe(true);
    const task = await rig.waiting(second);
    expect([await first.stop(), await chat.stop("k", 1)]).toEqual([false, false]);
    await task.signal("go");
    await rig.reply(second);
    expect(await chat.state("k")).toEqual(["a", "released", "b", "released"]);
  });

  test("editing a message reruns later turns without their effects", async () => {
    const { app, chat, paid } = define();
    rig.serve(app, cached);
    const [asking, edited] = [chat.send("k", "ask pay"), chat.send("k", "b")];
    await chat.send("k", "c");
    const last = await chat.send("k", "pay");
    await rig.answer((await asking.task()).id, "pay-1", "approve");
    const seen = await collect(chat.stream("k"), (it) => it.type === "end" && it.turn === 4);
    await rig.rewind((await edited.task()).id, { input: { message: "B" } });
    const events = await collect(
      chat.stream("k", { after: seen.at(-1)?.id }),
      (it) => it.type === "message",
    );
    expect(events).toMatchObject([{ type: "rewind", turn: 2 }, { message: { payload: "B" } }]);
    expect([await rig.reply(last), paid.length]).toEqual([4, 2]);
    expect(await chat.state("k")).toEqual(["ask pay", "B", "c", "pay"]);
  });

  test("the state and messages keep their types, and the defaults of their schema", async () => {
    const app = rig.app();
    const message = z.strictObject({ at: z.date(), id: z.string().default(randomUUID) });
    const initial = { seen: new Map<string, Date>() };
    const echo = app.step("echo", (ids: string[]) => ids);
    const chat = app.conversation(
      unique(),
      async ({ seen }, first, context) => {
        for (const { id, at } of [first, ...(await context.newMessages())]) seen.set(id, at);
        const ids = await echo([...seen.keys()]);
        await waitForSignal("go");
        return { ids, where: [conversationKey(), context.key, context.turn] };
      },
      { state: () => initial, message, busy: "steer" },
    );
    const at = new Date(0);
    const turn = await chat.send(7, { at });
    await chat.send(7n, { at });
    rig.serve(app, cached);
    await (await rig.waiting(turn)).signal("go");
    const { ids, where } = await rig.reply(turn);
    expect([ids.length, where, initial.seen.size]).toEqual([2, ["7", "7", 1], 0]);
    expect((await chat.state(7)).seen).toEqual(new Map(ids.map((id) => [id, at])));
    expect((await collect(chat.stream(7), () => true))[0]).toMatchObject({
      message: { payload: { at } },
    });
    await (await rig.waiting(chat.send(7, { at }))).cancel();
    // @ts-expect-error: not a date
    await expect(chat.send(7, { at: 1 })).rejects.toThrow(ValidationError);
    await expect(rig.client.conversation(chat.name).send(7, "hi")).rejects.toThrow("object");
    await expect(rig.client.conversation(chat.name).send(7, {})).rejects.toThrow("required");
    await until(async () => (await chat.state(7)).seen.size === 3);
  });
});

test("a stop ends a model call, but lets an effect finish", async () => {
  const app = rig.app();
  const [started, release] = [new Set<string>(), gate()];
  const chat = app.conversation(
    unique(),
    async (log: string[], effect: "none" | "irreversible") => {
      log.push(effect);
      const slow = async ({ signal }: Attempt) => {
        started.add(effect);
        await Promise.race([release.opened, once(signal, "abort")]);
        return "done";
      };
      log.push(await runStep("slow", slow, effect === "none" ? {} : { effect }));
      await runStep("never", () => void started.add("never"));
    },
  );
  rig.serve(app);
  for (const effect of ["none", "irreversible"] as const) {
    const turn = await chat.send("k", effect);
    await until(() => started.has(effect));
    await turn.stop();
    if (effect === "irreversible") release.open();
    await expect(turn.result()).rejects.toThrow(TaskCancelled);
  }
  expect([await chat.state("k"), started.size]).toEqual([["none", "irreversible", "done"], 2]);
});

test("a failed turn saves nothing, and a blocked one keeps later messages", async () => {
  const { app, chat } = define();
  rig.serve(app);
  const failed = chat.options({ onFailure: "fail", labels: { a: "b" } }).send("k", "fail");
  const [blocked, last] = [chat.send("k", "fail"), await chat.send("k", "c")];
  await expect(failed.result()).rejects.toMatchObject({ state: "failed" });
  expect((await (await failed.task()).status()).labels).toMatchObject({ a: "b" });
  await expect(blocked.result()).rejects.toThrow(TaskBlocked);
  expect((await chat.info("k"))?.waiting).toBe(1);
  await blocked.stop();
  expect(await rig.reply(last)).toBe(2);
  await last.edit("d");
  await rig.reply(last);
  expect(await chat.state("k")).toEqual(["fail", "d"]);
});

test.each<[string, () => unknown, (state: unknown[]) => unknown]>([
  ["cannot be a number", () => 0, () => {}],
  ["Cart cannot be restored", () => new (class Cart {})(), () => {}],
  ["state[0]: expected data", () => [], (state) => state.push(() => {})],
  ["state.count: the state is an array", () => [], (state) => Object.assign(state, { count: 1 })],
  ["summarise old messages", () => [], (state) => state.push("x".repeat(16 << 20))],
  [
    "returned without awaiting a-1",
    () => [],
    (state) => void runStep("a", () => 1).then((it) => state.push(it)),
  ],
  ["not available in a conversation", () => [], () => continueAsNew()],
])("a state that would be lost is an error: %s", async (error, state, body) => {
  const app = rig.app();
  const chat = app.conversation(unique(), body, { state: state as () => unknown[] });
  rig.serve(app);
  await expect(chat.send("k", "").result()).rejects.toThrow(error);
});

test("other services use a conversation by name, with its types and for an owner", async () => {
  const { app, chat } = define();
  rig.serve(app);
  await rig.online(chat.name);
  const remote = rig.client.conversation<typeof chat>(chat.name);
  expectTypeOf(chat).toEqualTypeOf<Conversation<string[], string, number>>();
  expectTypeOf(remote).toEqualTypeOf<Conversation<string[] | null, string, number>>();
  const turn = await remote.of("group:support").send(2, "a");
  expect(await rig.reply(turn)).toBe(1);
  expect([await remote.state(2), await chat.of("group:support").state(2)]).toEqual([null, ["a"]]);
  await rig.reply(remote.send(3, "a"));
  expect(await collect(rig.client.conversations())).toContainEqual(
    expect.objectContaining({ name: chat.name, key: "3" }),
  );
  expect(inspect(turn)).toBe("Turn { number: 1, duplicate: false }");
  await expect(rig.client.startFunction(chat.name, { message: "" })).rejects.toThrow(
    "conversation",
  );
  await expect(chat.send(undefined as never, "a")).rejects.toThrow("key: expected");
  // @ts-expect-error: no key
  await expect(chat.send("a")).rejects.toThrow("send(key, message)");
});

test("a call omits the history that the state has", async () => {
  const proxy = await new ReverseProxy().start(rig.server.url);
  Object.assign(proxy, { allowsUpgrades: false, bodyBytesMax: 8000 });
  const { app, chat } = define();
  rig.serve(app, { url: proxy.url });
  const turns = [..."abcde"].map((it) => chat.send("k", it.repeat(4000)));
  expect(await Promise.all(turns.map((it) => rig.reply(it)))).toEqual([1, 2, 3, 4, 5]);
});

test("a busy or full conversation refuses messages", async () => {
  const { chat } = define({ busy: "reject" });
  await chat.send("k", "a", { id: 1 });
  await expect(chat.send("k", "b")).rejects.toMatchObject({ status: 409 });
  expect((await chat.send("k", "a", { id: 1 })).duplicate).toBe(true);
  const { app, chat: full } = define();
  rig.serve(app);
  await rig.waiting(full.send("k", "wait"));
  await Promise.all(Array.from({ length: 250 }, () => full.send("k", "more")));
  const hasty = new Client({ url: rig.server.url, patienceMs: 0 });
  await expect(hasty.conversation(full.name).send("k", "more")).rejects.toThrow(QueueFull);
});

test("all turns share a budget", async () => {
  const { app, chat } = define({ budget: { usd: 1 } });
  rig.serve(app);
  await chat.send("k", "a");
  const task = await chat.send("k", "b").task();
  await task.answer(await rig.held(task.id), "grant", { input: { usd: 2 } });
  expect(await rig.result(task)).toBe(2);
});

test("an idle conversation expires", async () => {
  const { app, chat } = define({ expires: 200 });
  rig.serve(app);
  await chat.send("k", "a");
  await until(async () => (await chat.info("k"))?.status === "closed");
  expect(await rig.reply(chat.send("k", "b"))).toBe(1);
});

test("one stream has all turns until the close, even if it is cut", async () => {
  const proxy = await new ReverseProxy().start(rig.server.url);
  const { app, chat } = define();
  rig.serve(app);
  await chat.send("k", "a");
  await rig.waiting(chat.send("k", "wait"));
  const last = await chat.send("k", "c");
  const kinds: string[] = [];
  const remote = new Client({ url: proxy.url }).conversation(chat.name);
  for await (const { type, turn } of remote.stream("k", { fromTurn: 1 })) {
    if (kinds.push(type + turn) !== 4) continue;
    proxy.cut();
    expect(await chat.close("k")).toBe(true);
  }
  expect(kinds.join(" ")).toBe("message1 chunk1 end1 message2 end2 message3 closed3");
  await expect(last.result()).rejects.toThrow("closed before message 3");
  expect([await chat.state("k"), await chat.close("k")]).toEqual([[], false]);
});

test("a retried step sends its messages once, and a task's own code cannot send any", async () => {
  const { app, chat } = define();
  let attempts = 0;
  const notify = async () => {
    const turns = [await chat.send("k", "same"), await chat.send("k", "same")];
    if (++attempts === 1) throw new Error("again");
    return turns.map(({ number }) => number);
  };
  const caller = app.task("caller", () => runStep("notify", notify, { retry: { backoff: "1ms" } }));
  const direct = app.task("direct", notify);
  rig.serve(app);
  expect(await rig.result(caller.start())).toEqual([1, 2]);
  await expect(direct.start().result()).rejects.toThrow("app.step()");
});

test("the journal of a turn replays with its state and messages", async () => {
  const { app, chat } = define({ busy: "steer" });
  rig.serve(app);
  await rig.reply(chat.send("k", "a"));
  const task = await rig.waiting(chat.send("k", "wait"));
  expect(await replay(chat, await rig.client.journal(task.id))).toEqual({
    status: "waiting",
    calls: ["signal.go-1"],
  });
  await chat.send("k", "b");
  await task.signal("go");
  await rig.result(task);
  const journal = await rig.client.journal(task.id);
  expect(await replay(chat, journal)).toEqual({ status: "completed", output: 3 });
  await expect(
    replay(
      rig.app().conversation(chat.name, () => 3),
      journal,
    ),
  ).rejects.toThrow(ReplayMismatch);
});

test("`standfast check` replays an open turn", async () => {
  const program = fileURLToPath(new URL("programs/chat-worker.mjs", import.meta.url));
  const env = { PATH: process.env.PATH, STANDFAST_DATA: rig.data };
  const worker = spawn(process.execPath, [program, "go"], { env, stdio: "ignore" });
  onTestFinished(() => void worker.kill());
  await rig.online("checked");
  const chat = rig.client.conversation("checked");
  await rig.reply(chat.send("k", "a".repeat(300)));
  const { id } = await rig.waiting(chat.send("k", "wait"));
  const check = (signal: string) =>
    promisify(execFile)(BINARY, ["check", "--json", "--", process.execPath, program, signal], {
      env,
    });
  await check("go");
  await expect(check("other")).rejects.toMatchObject({
    code: 2,
    stdout: expect.stringContaining(id),
  });
});
