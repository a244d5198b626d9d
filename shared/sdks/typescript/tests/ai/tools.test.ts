// The tools of an AI SDK agent, as steps.

import { appendFile, readFile } from "node:fs/promises";
import { createMCPClient, type MCPTransport } from "@ai-sdk/mcp";
import { generateText, stepCountIs, ToolLoopAgent, tool } from "ai";
import { expect, expectTypeOf, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { delegate, durable, durableModel, durableTools } from "../../src/ai.js";
import { currentAttempt, Permanent, waitForSignal } from "../../src/index.js";
import { crashAtEveryBoundary } from "../../src/testing.js";
import { gate, until } from "../rig.js";
import { AgentRig, AT_ONCE, ask, MODES } from "./agent-rig.js";
import { calling, PRICE, scripted } from "./scripted-model.js";

const rig = new AgentRig();
const inputSchema = z.object({ cents: z.number() });
type Cents = z.infer<typeof inputSchema>;

function refunds(needsApproval: boolean | ((input: Cents) => boolean | Promise<boolean>) = false) {
  const refund = vi.fn(({ cents }: Cents) => `refunded ${cents}`);
  const sent = () => refund.mock.calls.map(([{ cents }]) => cents);
  const execute = (input: Cents) => refund(input);
  return { sent, tools: { refund: tool({ inputSchema, needsApproval, execute }) } };
}

test.each(MODES)("ToolLoopAgent.%s runs tools in parallel under a budget", async (mode) => {
  const { model } = await scripted(calling(["meet", { cents: 1 }], ["meet", { cents: 2 }]));
  const second = gate();
  const meet = tool({
    inputSchema,
    execute: async ({ cents }) => {
      await (cents === 1 ? second.opened : second.open());
      return `met ${cents}`;
    },
  });
  const agent = new ToolLoopAgent(durable({ model, tools: { meet } }, { model: { price: PRICE } }));
  const lease = { limits: { usd: 1, tokens: 100_000 } };
  const body = async () => (await agent[mode]({ prompt: "Hi" })).text;
  const { task, output } = await rig.run(body, { lease });
  expect(output).toBe("met 1 | met 2");
  expect((await rig.calls(task.id)).sort()).toEqual(["meet-1", "meet-2", "model-1", "model-2"]);
});

test("an exception goes to the model at once, unless the tool has `retry`", async () => {
  const { model } = await scripted(calling(["once", { cents: 1 }], ["twice", { cents: 2 }]));
  const execute = vi.fn(({ cents }: Cents): string => {
    throw new RangeError(`no order ${cents}`);
  });
  const tools = { once: tool({ inputSchema, execute }), twice: tool({ inputSchema, execute }) };
  const retry = { max_attempts: 2, ...AT_ONCE };
  const agent = durable({ model, tools }, { tools: { twice: { retry } } });
  expect((await rig.run(() => ask(agent))).output).toMatch(/no order 1 \| .*no order 2$/);
  expect(execute).toHaveBeenCalledTimes(3);
});

test("a tool gets its parsed input, and its output keeps its types", async () => {
  const at = "2030-01-02T00:00:00.000Z";
  const { model } = await scripted(calling(["exec", { at, note: `\${{ 1 + 1 }}` }]));
  const exec = tool({
    inputSchema: z.object({ at: z.string().transform((it) => new Date(it)), note: z.string() }),
    async *execute(input) {
      yield { ...input, year: 0 };
      yield { ...input, year: input.at.getUTCFullYear() };
    },
  });
  const agent = durable({ model, tools: { exec, ...refunds().tools } });
  const { task, output } = await rig.run(async () => {
    const [result] = (await generateText({ ...agent, prompt: "Hi" })).staticToolResults;
    if (result?.toolName === "refund") expectTypeOf(result.output).toEqualTypeOf<string>();
    if (result?.toolName !== "exec") return null;
    expectTypeOf(result.input.at).toEqualTypeOf<Date>();
    expectTypeOf(result.output.at).toEqualTypeOf<Date>();
    expect(result.output.at).toBeInstanceOf(Date);
    return result.output;
  });
  expect(output).toEqual({ at: new Date(at), note: `\${{ 1 + 1 }}`, year: 2030 });
  expect(await rig.calls(task.id)).toContain("tool.exec-1");
});

test("MCP tools are steps", async () => {
  const called = vi.fn(() => ({ content: [{ type: "text", text: "3 files" }] }));
  const client = await createMCPClient({ transport: mcpServer("list_files", called) });
  onTestFinished(() => client.close());
  const { model } = await scripted(calling(["list_files", { path: "src" }]));
  const tools = (await client.tools()) as never;
  const agent = durable({ model, tools }, { toolDefaults: { approval: true } });
  const task = await rig.start(() => ask(agent));
  expect((await rig.card(task.id, "list_files-1"))?.input).toEqual({ path: "src" });
  await rig.answer(task.id, "list_files-1", "approve");
  expect(await rig.result(task)).toContain("3 files");
  expect(called).toHaveBeenCalledOnce();
});

test("tools share a workspace, also when the model calls them in parallel", async () => {
  const script = calling(["add", { cents: 1 }], ["add", { cents: 2 }]);
  const { model } = await scripted(script);
  const add = tool({
    inputSchema,
    execute: async ({ cents }) => {
      const path = `${currentAttempt().workspace}/ledger`;
      await appendFile(path, `${cents}`);
      return readFile(path, "utf8");
    },
  });
  const agent = durable({ model, tools: { add } }, { toolDefaults: { workspace: true } });
  expect(["1 | 12", "21 | 2"]).toContain((await rig.run(() => ask(agent))).output);
});

test("outside a task, an agent behaves as without the adapter", async () => {
  const { model } = await scripted(calling(["refund", { cents: 1 }], ["refund", { cents: 9 }]));
  const { tools, sent } = refunds(({ cents }) => cents > 5);
  const { content } = await generateText({ ...durable({ model, tools }), prompt: "Hi" });
  expect(content.filter(({ type }) => type === "tool-approval-request")).toHaveLength(1);
  expect(sent()).toEqual([1]);
});

test.each(MODES)("%s survives a crash at every boundary", async (mode) => {
  const script = calling(["refund", { cents: 1 }], ["refund", { cents: 9 }]);
  const { model } = await scripted(async (state) => ({ ...(await script(state)), id: 1 }));
  const { tools } = refunds(async ({ cents }) => cents > 5);
  const agent = durable({ model, tools }, { tools: { refund: { effect: "idempotent" } } });
  const task = rig.app().task("crashing", () => ask(agent, mode));
  const run = await crashAtEveryBoundary(task, {}, { approvals: { refund: "approve" } });
  expect(run.output).toBe("refunded 1 | refunded 9");
});

test.each(MODES)("%s: a rejection and its note go to the model", async (mode) => {
  const { model } = await scripted(calling(["refund", { cents: 1999 }]));
  const { tools, sent } = refunds(true);
  const agent = durable({ model, tools });
  const task = await rig.start(() => ask(agent, mode));
  const card = await rig.card(task.id, "refund-1");
  expect(card).toMatchObject({ handler: "refund", input: { cents: 1999 } });
  await rig.answer(task.id, "refund-1", "reject", { note: "offer a voucher" });
  expect(await rig.result(task)).toMatch(/rejected.*offer a voucher$/);
  expect(sent()).toEqual([]);
});

test("a slow needsApproval function keeps step IDs in order, and replay skips it", async () => {
  const { model } = await scripted(calling(["refund", { cents: 9 }], ["refund", { cents: 1 }]));
  const check = vi.fn(async ({ cents }: Cents) => {
    if (cents === 9) await until(() => sent().length > 0);
    return cents > 5;
  });
  const { tools, sent } = refunds(check);
  const approval = { says: "A large refund" };
  const agent = durable({ model, tools }, { tools: { refund: { approval } } });
  const task = await rig.start(() => ask(agent));
  const card = await rig.card(task.id, "refund-1");
  expect(card).toMatchObject({ input: { cents: 9 }, card: approval });
  await rig.suspended(task.id, "refund-1");
  await rig.answer(task.id, "refund-1", "approve");
  expect(await rig.result(task)).toBe("refunded 9 | refunded 1");
  expect(check).toHaveBeenCalledTimes(2);
});

test("an open call that needed no approval does not ask after a replay", async () => {
  const { model } = await scripted(calling(["refund", { cents: 1 }]));
  const execute = () => (currentAttempt().number === 1 ? Promise.reject("down") : "refunded");
  const tools = { refund: tool({ inputSchema, needsApproval: () => false, execute }) };
  const agent = durable({ model, tools }, { tools: { refund: { retry: { backoff: "500ms" } } } });
  expect((await rig.run(() => ask(agent))).output).toBe("refunded");
});

test("if needsApproval throws, the task fails and the tool does not run", async () => {
  const { model } = await scripted(calling(["refund", { cents: 9 }]));
  const { tools, sent } = refunds(() => Promise.reject(new Error("no policy")));
  const task = await rig.start(() => ask(durable({ model, tools })), { retry: 1 });
  await expect(task.result()).rejects.toThrow("no policy");
  expect(sent()).toEqual([]);
});

test.each([
  [{ cents: 500 }, "refunded 500"],
  [{ cents: 13 }, "the modified arguments are invalid"],
  [{ cents: 5.5 }, "would change or drop the modified `cents`"],
])("an approver modifies the arguments to %j", async (input, expected) => {
  const { model } = await scripted(calling(["refund", { cents: 1999 }]));
  const cents = z
    .number()
    .refine((it) => it !== 13)
    .transform(Math.round);
  const tools = { refund: { ...refunds(true).tools.refund, inputSchema: z.object({ cents }) } };
  const task = await rig.start(() => ask(durable({ model, tools })));
  await rig.answer(task.id, "refund-1", "modify", { input });
  expect(await rig.result(task)).toContain(expected);
});

test("the server refuses modified arguments of the wrong shape", async () => {
  const { model } = await scripted(calling(["refund", { cents: 1999 }]));
  const { tools, sent } = refunds(true);
  const task = await rig.start(() => ask(durable({ model, tools })));
  for (const input of [800, { cents: "many" }, { cents: 5, currency: "EUR" }]) {
    const answer = rig.answer(task.id, "refund-1", "modify", { input });
    await expect(answer).rejects.toMatchObject({ status: 422 });
  }
  expect(sent()).toEqual([]);
});

test("a standing approval covers the tool's later calls", async () => {
  const { model } = await scripted(({ turn }) =>
    turn < 3 ? { calls: [["refund", { cents: turn }]] } : { text: "done" },
  );
  const { tools, sent } = refunds(true);
  const lease = { standing: ["refund"] };
  const task = await rig.start(() => ask(durable({ model, tools })), { lease });
  await rig.answer(task.id, "refund-1", "approve", { always: true });
  await rig.result(task);
  expect(sent()).toEqual([0, 1, 2]);
});

test("lease.tools holds a tool that it does not list", async () => {
  const { model } = await scripted(calling(["refund", { cents: 1 }]));
  const { tools, sent } = refunds();
  const lease = { tools: ["model"] };
  const task = await rig.start(() => ask(durable({ model, tools })), { lease });
  expect((await rig.held(task.id, "refund-1")).hold.reason).toBe("lease");
  expect(sent()).toEqual([]);
});

test("repeats stops a loop", async () => {
  const { model } = await scripted(({ turn }) => ({
    calls: [["refund", { cents: Math.min(turn, 3) }]],
  }));
  const { tools, sent } = refunds();
  const lease = { limits: { repeats: 2 } };
  const task = await rig.start(() => ask(durable({ model, tools })), { lease });
  expect((await rig.held(task.id, "refund-6")).hold.reason).toBe("limit");
  expect(sent()).toEqual([0, 1, 2, 3, 3]);
});

test("a rewind asks the model again and repeats no effect, and undo gets the result", async () => {
  const { model, requests } = await scripted(calling(["refund", { cents: 5 }]));
  const { tools, sent } = refunds();
  const app = rig.app();
  const undone = vi.fn(({ result }: { result: string }) => result);
  const refund = { effect: "irreversible", undo: app.step("recharge", undone) } as const;
  const agent = durable({ model, tools }, { tools: { refund } });
  const task = await rig.start(() => ask(agent).then(() => waitForSignal("end")), {}, app);
  await rig.suspended(task.id, "signal.end-1");
  await rig.rewind(task.id, { to: "model-1" });
  await until(() => requests.length === 4);
  await rig.suspended(task.id, "signal.end-1");
  expect(requests[3]?.messages.at(-1)).toMatchObject({ content: "refunded 5" });
  expect(sent()).toEqual([5]);
  await task.cancel({ mode: "undo" });
  await rig.client.wait(task.id);
  expect(undone.mock.results).toEqual([{ type: "return", value: "refunded 5" }]);
});

test("aborting an agent withdraws its open approval", async () => {
  const { model } = await scripted(calling(["refund", { cents: 5 }]));
  const { tools, sent } = refunds(true);
  const task = await rig.start(() => {
    const stop = new AbortController();
    void waitForSignal("stop").then(() => stop.abort());
    const agent = new ToolLoopAgent(durable({ model, tools }));
    return agent.generate({ prompt: "Hi", abortSignal: stop.signal }).then(
      () => "finished",
      () => "aborted",
    );
  });
  await rig.suspended(task.id, "refund-1");
  await task.signal("stop");
  expect(await rig.result(task)).toBe("aborted");
  expect(sent()).toEqual([]);
});

test("a tool does not start with a signal that is already aborted", async () => {
  const { model } = await scripted(calling(["refund", { cents: 5 }]));
  const { tools, sent } = refunds();
  const stop = new AbortController();
  const app = rig.app().middleware((call, next) => {
    if (call.step === "refund-1") stop.abort();
    return next();
  });
  const agent = durable({ model, tools }, { toolDefaults: { effect: "irreversible" } });
  const body = async () => {
    const { content } = await generateText({ ...agent, prompt: "Hi", abortSignal: stop.signal });
    return Object(content.at(-1)).error.name;
  };
  expect((await rig.run(body, {}, app)).output).toBe("AbortError");
  expect(sent()).toEqual([]);
});

test("an irreversible tool that throws waits for an operator", async () => {
  const { model, requests } = await scripted(calling(["pay", { cents: 5 }]));
  const pay = tool({ inputSchema, execute: () => Promise.reject<string>(new Error("reset")) });
  const agent = durable({ model, tools: { pay } }, { toolDefaults: { effect: "irreversible" } });
  const task = await rig.start(() => ask(agent));
  expect((await rig.held(task.id, "pay-1")).hold.reason).toBe("uncertain_effect");
  expect(requests).toHaveLength(1);
  await rig.answer(task.id, "pay-1", "happened", { receipt: "paid" });
  expect(await rig.result(task)).toBe("paid");
});

test("a delegated task is a child that draws on its parent's budget", async () => {
  const options = { model: { price: PRICE } };
  const inner = await scripted(calling(["refund", { cents: 1 }]));
  const outer = await scripted(calling(["billing", { cents: 1 }], ["billing", { cents: 0 }]));
  const app = rig.app();
  const billing = app.task("billing", ({ cents }: Cents) => {
    if (cents === 0) throw new Permanent("nothing to refund");
    return ask(durable({ model: inner.model, tools: refunds().tools }, options));
  });
  const tools = { billing: tool({ inputSchema, execute: delegate(billing) }) };
  const agent = durable({ model: outer.model, tools }, options);
  const { task, output } = await rig.run(() => ask(agent), { lease: { limits: { usd: 2 } } }, app);
  expect(output).toMatch(/^refunded 1 \| .*The task failed.*nothing to refund/);
  expect((await rig.client.step(task.id, "billing-1")).uses).toBe("task");
  expect((await rig.spent(task.id)).usd).toBe(0.008);
});

test.each(["task", "step"] as const)("a delegated %s can need approval", async (kind) => {
  const { model } = await scripted(calling(["pay", { cents: 9 }], ["pay", { cents: 1 }]));
  const app = rig.app();
  const body = ({ cents }: Cents) => `paid ${cents}`;
  const name = `pay_${kind}`;
  const target = kind === "task" ? app.task(name, body) : app.step(name, body, { concurrency: 1 });
  const needsApproval = ({ cents }: Cents) => cents > 5;
  const tools = { pay: tool({ inputSchema, needsApproval, execute: delegate(target) }) };
  const task = await rig.start(() => ask(durable({ model, tools })), {}, app);
  const step = kind === "task" ? "pay-1" : "pay_step-1";
  expect((await rig.card(task.id, step))?.input).toEqual({ cents: 9 });
  await rig.answer(task.id, step, "reject", { note: "no" });
  expect(await rig.result(task)).toMatch(/rejected.*no \| paid 1$/);
});

test.each(["lease.tools", "currentAttempt()"])("a nested agent cannot bypass %s", async (need) => {
  const inner = await scripted(calling(["refund", { cents: 1 }]));
  const outer = await scripted(calling(["billing", { cents: 1 }]));
  const keys: unknown[] = [];
  const tools = { refund: { inputSchema, execute: () => keys.push(currentAttempt().effectKey) } };
  const execute = () => ask(durable({ model: inner.model, tools }));
  const agent = durable({
    model: outer.model,
    tools: { billing: tool({ inputSchema, execute }) },
  });
  const options = need === "lease.tools" ? { lease: { tools: ["model", "billing"] } } : {};
  await expect((await rig.start(() => ask(agent), options)).result()).rejects.toThrow(need);
  expect(outer.requests).toHaveLength(1);
  expect(keys).toEqual([]);
});

test("a nested agent cannot bypass the lease of the task's caller", async () => {
  const inner = await scripted(calling(["refund", { cents: 1 }]));
  const { model } = await scripted(calling(["billing", { cents: 1 }]));
  const sent: number[] = [];
  const tools = { refund: tool({ inputSchema, execute: ({ cents }) => sent.push(cents) }) };
  const execute = () => ask(durable({ model: inner.model, tools }));
  const agent = durable({ model, tools: { billing: tool({ inputSchema, execute }) } });
  const app = rig.app();
  const task = app.task("restricted", () => ask(agent));
  rig.serve(app);
  await rig.online(task.name);
  const handle = await task.start(undefined, { lease: { tools: ["model", "billing"] } });
  await expect(handle.result()).rejects.toThrow("refund needs a step for `lease.tools`");
  expect(sent).toEqual([]);
});

test("invalid options are rejected when the agent is defined", async () => {
  const { model } = await scripted(() => ({}));
  const { tools } = refunds();
  const undo = rig.app().step("undo", ({ result }: { result: number }) => result);
  const cases: [() => unknown, string][] = [
    // @ts-expect-error
    [() => durableTools(tools, { tools: { refnud: {} } }), 'unknown option "refnud"'],
    // @ts-expect-error
    [() => durableTools(tools, { tools: { refund: { efect: 1 } } }), "tools.refund: unknown"],
    // @ts-expect-error
    [() => durableTools(tools, { tools: { refund: { undo } } }), "also set `effect`"],
    // @ts-expect-error
    [() => durableTools(tools, { toolDefaults: { queue: "gpu" } }), "delegate(step)"],
    // @ts-expect-error
    [() => durable({ model, stopWhen: stepCountIs(2) }), 'unknown option "stopWhen"'],
    [() => durableTools(Promise.resolve(tools) as never), "tools: expected an object"],
    [() => durableTools(durableTools(tools)), "already durable"],
    [() => durableTools(tools, { tools: { refund: { name: "model" } } }), "belongs to the model"],
    [() => durableModel(undefined as never), "model: expected"],
    [() => durableModel(model, { price: { input: 1 } as never }), "price.output: expected"],
    [() => durableModel(model, { price: "nobody/nothing" }), "does not list"],
    [() => durableTools({ undo: tool({ inputSchema, execute: undo as never }) }), "delegate(undo)"],
    [() => durableTools(refunds(true).tools, { tools: { refund: { durable: false } } }), "a step"],
    [() => durableTools(tools, { classes: ["Cart" as never] }), "classes: expected"],
    [() => delegate((() => 1) as never), "app.task() or app.step()"],
  ];
  for (const [define, message] of cases) expect(define).toThrow(message);
});

/** An MCP server with one tool, in this process. */
function mcpServer(name: string, call: () => object): MCPTransport {
  const schema = { type: "object", properties: { path: { type: "string" } } };
  const serverInfo = { name: "files", version: "1" };
  const methods: Record<string, () => object> = {
    initialize: () => ({ protocolVersion: "2025-06-18", capabilities: { tools: {} }, serverInfo }),
    "tools/list": () => ({ tools: [{ name, inputSchema: schema }] }),
    "tools/call": call,
  };
  return {
    start: async () => {},
    close: async () => {},
    async send(message) {
      if (!("method" in message && "id" in message)) return;
      const result = { ...methods[message.method]?.() };
      this.onmessage?.({ jsonrpc: "2.0", id: message.id, result });
    },
  };
}
