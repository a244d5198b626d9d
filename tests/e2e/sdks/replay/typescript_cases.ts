// The functions whose open tasks are in tests/fixtures/journals/typescript-*.json.
//
// Each ends by waiting for the signal `resume`. Changing one invalidates its recorded journal.

import { appendFileSync } from "node:fs";
import { setTimeout as delay } from "node:timers/promises";
import { generateText, stepCountIs, tool } from "ai";
import { MockLanguageModelV3 } from "ai/test";
import * as sf from "standfast";
import { App, durable } from "standfast/ai";
import { z } from "zod";

/** True in the deployment that records the journals. */
const isFirst = "RECORDING" in process.env;

const app = new App();

function ran<T>(value: T): T {
  const { task, step } = sf.currentAttempt();
  appendFileSync("ledger", `${task} ${step}\n`);
  return value;
}

const echo = app.step("echo", async ({ value, ms = 0 }: { value: unknown; ms?: number }) =>
  ran(await delay(ms, value)),
);

async function resume(signal?: AbortSignal) {
  return echo({ value: await sf.waitForSignal("resume", { signal }) });
}

app.task("closures", async () => {
  const quote = async (n: number) => {
    const price = await sf.runStep("price", () => ran(10 * n));
    return [n, price, await sf.runStep("tax", () => ran(n))];
  };
  const first = await Promise.all([0, 1, 2].map(quote));
  return [first, await resume(), await Promise.all([4, 5].map(quote))];
});

app.task("combinators", async () => {
  const chain = async (n: number) =>
    echo({ value: [await echo({ value: n, ms: 120 - 60 * n }), "next"] });
  const all = await Promise.all([0, 1, 2].map(chain));
  const rivals = [echo({ value: "slow", ms: 200 }), echo({ value: "fast" })];
  const first = [await Promise.race(rivals), await Promise.any(rivals)];
  const settled = await Promise.allSettled([...rivals, echo({ value: 1 }), echo({ value: 1 })]);
  return [all, first, settled, await resume()];
});

app.task("scopes", async () => {
  const branch = (name: string) =>
    sf.scope(name, () =>
      sf.scope("inner", async () => [await echo({ value: name }), await sf.uuid()]),
    );
  const values = [await sf.now(), await sf.random(), await sf.checkpoint("half")];
  return [await Promise.all([branch("a"), branch("b")]), values, await resume()];
});

/** Is still running when the first deployment ends. */
async function outlast({ value }: { value: string }) {
  return ran(await delay(isFirst ? 3_600_000 : 0, value));
}

const unfinished = app.step("outlast", outlast);

app.task("crashed", async () => {
  const first = await echo({ value: "done" });
  const closure = sf.runStep("own", () => outlast({ value: "closure" }));
  return [first, await Promise.all([unfinished({ value: "named" }), closure, resume()])];
});

const child = app.task("child", async ({ n }: { n: number }) => {
  if (n < 0) throw new sf.Permanent("negative");
  return n === 0 ? unfinished({ value: "child" }) : echo({ value: n });
});

app.task("children", async () => {
  const results = await Promise.all([child({ n: 1 }), child({ n: 2 })]);
  const failed = await child({ n: -1 }).catch((error) => error instanceof sf.ChildFailed);
  return [results, failed, await Promise.all([child({ n: 0 }), resume()])];
});

app.task("raced_signals", async () => {
  const race = async (name: string, duration: string, cancels = true) => {
    const losers = new AbortController();
    const { signal } = losers;
    const calls = [sf.waitForSignal(name, { signal }), sf.sleep(duration, { signal })];
    const value = (await Promise.race(calls)) ?? "late";
    if (cancels) losers.abort();
    return echo({ value });
  };
  const late = [await race("never", "1ms"), await race("never", "1ms", false)];
  return [late, await race("early", "1h"), await race("early", "1h"), await race("resume", "1h")];
});

app.task("native_timeouts", async () => {
  const first = await echo({ value: "in time" }, { signal: AbortSignal.timeout(3_600_000) });
  await new Promise((resolve) => setTimeout(resolve, 10));
  const late = await sf
    .waitForSignal("never", { signal: AbortSignal.timeout(100) })
    .catch((error) => error instanceof sf.CallCancelled);
  return [first, await echo({ value: late }), await resume(AbortSignal.timeout(3_600_000))];
});

app.task("patches", async () => {
  const kept = sf.patched("kept");
  const first = await echo({ value: !isFirst && sf.patched("added") ? "new" : "old" });
  return [kept, first, await resume(), sf.patched("later")];
});

const think = app.step("think", ({ messages }: { messages: string[] }) =>
  ran(`${messages.length} messages of ${messages.join("").length} characters`),
);

app.task("shared_arguments", async () => {
  const messages = ["Be brief. ".repeat(120)];
  for (let turn = 0; turn < 3; turn++) messages.push(await think({ messages }));
  await resume();
  return [...messages.slice(1), await think({ messages })];
});

class Money {
  constructor(readonly cents: number) {}
}

app.task("values", async () => {
  const value = {
    at: new Date("2026-03-01T12:30:00Z"),
    sizes: new Set([8, 1, 16]),
    prices: new Map([["lamp", new Money(110)]]),
    large: 2n ** 60n,
    bytes: new Uint8Array([0, 255]),
    buffer: Buffer.from("hi"),
    absent: undefined,
    list: [undefined, 1.5],
  };
  const twice = await echo({ value: await echo({ value }) });
  await resume();
  return [twice, await echo({ value })];
});

class OutOfStock extends sf.Permanent {
  readonly item = "lamp";
}

const fail = app.step(
  "fail",
  ({ isPermanent }: { isPermanent: boolean }) => {
    throw ran(isPermanent ? new OutOfStock("no lamp") : new RangeError("bad value"));
  },
  { retry: 1, throwOnFailure: true },
);

app.task("errors", async () => {
  const seen = [];
  for (const isPermanent of [true, false]) {
    const error = await fail({ isPermanent }).catch((error) => error);
    seen.push(await echo({ value: [error.remoteType, error.message] }));
  }
  const expired = await sf.waitForSignal("never", { timeout: 1 }).catch((error) => error);
  return [seen, expired instanceof sf.Expired, await resume()];
});

const model = new MockLanguageModelV3({
  doGenerate: async ({ prompt }) => {
    const isDone = ran(prompt.length) > 1;
    const call = { toolCallId: "call-1", toolName: "lookUp", input: '{"order": "17"}' };
    return {
      content: [
        isDone
          ? { type: "text", text: `${prompt.length} messages` }
          : { type: "tool-call", ...call },
      ],
      finishReason: { unified: isDone ? "stop" : "tool-calls", raw: undefined },
      usage: {
        inputTokens: { total: 9, noCache: 9, cacheRead: 0, cacheWrite: 0 },
        outputTokens: { total: 3, text: 3, reasoning: 0 },
      },
      warnings: [],
    };
  },
});

const lookUp = tool({
  inputSchema: z.object({ order: z.string() }),
  execute: ({ order }) => ran(`order ${order} was delivered`),
});

app.task("ai_agent", async () => {
  const agent = { ...durable({ model, tools: { lookUp } }), stopWhen: stepCountIs(5) };
  const first = await generateText({ ...agent, prompt: "Where is my order?" });
  const question = { role: "user" as const, content: String(await resume()) };
  const second = await generateText({ ...agent, messages: [...first.response.messages, question] });
  return [first.text, second.text];
});

await app.run({ concurrency: 32 });
