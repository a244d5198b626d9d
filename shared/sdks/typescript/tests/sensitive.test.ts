// Sensitive values are masked for readers and in a worker's output, but never for code.

import { execFile } from "node:child_process";
import { format, inspect, promisify } from "node:util";
import { tool } from "ai";
import { expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { durable, durableModel, durableTools } from "../src/ai.js";
import {
  App,
  Client,
  continueAsNew,
  Permanent,
  requestInput,
  runStep,
  type StepOptions,
  waitForSignal,
} from "../src/index.js";
import { replay, runTask } from "../src/testing.js";
import { AgentRig, ask } from "./ai/agent-rig.js";
import { calling, scripted } from "./ai/scripted-model.js";
import { BINARY, collect } from "./rig.js";

const rig = new AgentRig();
const CARD = "4242-4242-4242";
const DATE = new Date("1984-03-05T00:00:00Z");

/** Returns what an operator sees of a task. */
async function shown(task: string): Promise<string> {
  const { client } = rig;
  const steps = ["main", ...(await rig.calls(task))].map((step) => client.step(task, step));
  const views = [client.get(task), client.explain(task), collect(client.effects(task)), ...steps];
  return inspect(await Promise.all(views), { depth: null, maxStringLength: null });
}

/** Collects the worker's own output. */
function printed(): () => string {
  const spies = [vi.spyOn(console, "log"), vi.spyOn(console, "warn"), vi.spyOn(console, "error")];
  onTestFinished(() => void vi.restoreAllMocks());
  return () => spies.flatMap((it) => it.mock.calls.map((args) => format(...args))).join("\n");
}

test("a change to the task's data is masked", async () => {
  const app = rig.app();
  const logIn = async () => {
    const session = { token: "" };
    await runStep("log-in", () => void Object.assign(session, { token: CARD }));
    return session.token.length;
  };
  const task = await app.task("log-in", logIn, { sensitive: ["token"] as string[] }).start();
  rig.serve(app);
  expect(await rig.result(task)).toBe(CARD.length);
  expect(await shown(task.id)).toContain("changes: '[masked]'");
});

test("a name that would mask nothing is an error", () => {
  type Order = { items: { card?: string }[]; at: Date; parent?: Order };
  const app = new App();
  const pay = async (_: Order) => ({ receipt: "r" });
  app.step("a", pay, { sensitive: ["card", "receipt", "args"] });
  app.step("b", pay, { sensitive: ["any"] } as StepOptions<unknown>);
  app.task("c", pay, { sensitive: ["inCall"] as string[] });
  // @ts-expect-error
  app.step("d", pay, { sensitive: ["card", "reciept"] });
  // @ts-expect-error
  app.task("e", pay, { sensitive: ["crad"] });
  // @ts-expect-error
  app.task("f", () => 1, { input: z.object({ card: z.string() }), sensitive: ["crad"] });
  // @ts-expect-error
  app.conversation("g", (_: string[], it: Order) => pay(it), { sensitive: ["crad"] });
  const positional = async (card: string) => card;
  // @ts-expect-error
  expect(() => app.step("h", positional, { sensitive: ["card"] })).toThrow('use "args"');
  expect(() => app.method("i", { sensitive: ["card"] })(positional)).toThrow('use "args"');
  expect(() => app.step("j", () => 1, { sensitive: ["order.card"] })).toThrow("without a path");
});

test.each<[string, unknown, string, string]>([
  ["string", CARD, "args", CARD],
  ["number", 987654321, "args", "987654321"],
  ["array", [{ card: CARD }], "card", CARD],
  ["Date", DATE, "args", "1984-03"],
  ["Map", new Map([["card", DATE]]), "card", "1984-03"],
  ["bigint", { card: 2n ** 62n }, "card", "461168601842"],
  ["bytes", { card: new TextEncoder().encode(CARD) }, "card", btoa(CARD)],
])("an input of the type %s is masked, and reaches the code", async (type, input, name, text) => {
  const output = printed();
  const app = rig.app();
  const body = (value: unknown) => {
    console.log("got", value);
    return value;
  };
  const echo = app.step(`echo-${type}`, body, { sensitive: [name], output: "exact" });
  const job = app.task(type, () => echo(input, { sensitive: false }), { output: "exact" });
  rig.serve(app);
  const task = await job.start();
  expect(await task.result()).toEqual(input);
  const visible = (await shown(task.id)) + (await task.logs(`${echo.name}-1`)) + output();
  expect(visible).toContain("[masked]");
  expect(output()).not.toContain("got");
  expect(visible).not.toContain(text);
  expect(await replay(job, await rig.client.journal(task.id))).toMatchObject({ output: input });
  expect((await runTask(job)).output).toEqual(input);
});

test.each([{}, { queue: "other" }])(
  "a task's names apply to the failure of a step with %j",
  async (options) => {
    const output = printed();
    const app = rig.app();
    const decline = ({ card }: { card: { number: string; expires: Date } }) => {
      console.log({ card }, "is charged");
      throw Object.assign(new Permanent(`declined ${card.number}`), { card });
    };
    const charge = app.step("charge", decline, options);
    const job = app.task("checkout", (it: Parameters<typeof decline>[0]) => charge(it), {
      sensitive: ["card"],
    });
    rig.serve(app);
    const task = await job.start({ card: { number: CARD, expires: DATE } });
    await expect(task.result()).rejects.toThrow("declined");
    expect(output()).toMatch(/a line is omitted.*failed: Permanent.*at decline/s);
    expect(output() + (await shown(task.id))).not.toContain(CARD);
  },
);

test("children, continuations, signals and answers are masked", async () => {
  const app = rig.app();
  const body = async ({ card }: { card: string }): Promise<string> =>
    card === "first" ? continueAsNew({ card: CARD }) : card;
  const job = app.task("chain", body);
  const parent = app.task("parent", async () => [
    await job({ card: `${CARD}a` }, { sensitive: ["card"] }),
    await waitForSignal("card", { sensitive: ["result"] }),
    await requestInput("Which card?", { sensitive: ["result"] }),
  ]);
  rig.serve(app);
  const task = await parent.start();
  await task.signal("card", `${CARD}b`);
  await rig.answer(task.id, "input-1", "respond", { input: `${CARD}c` });
  for (const it of [task, await job.start({ card: "first" }, { sensitive: ["card"] })]) {
    expect(String(await it.result())).toContain(CARD);
    expect(await shown((await it.status()).id)).not.toContain(CARD);
  }
});

test("a handle follows a task whose values are all sensitive", async () => {
  const app = rig.app();
  const body = async ({ card }: { card?: string }) => card ?? continueAsNew({ card: CARD });
  const job = app.task("all", body, { sensitive: true });
  rig.serve(app);
  const task = await job.start({});
  expect(await task.result()).toBe(CARD);
  expect(await shown((await task.status()).id)).not.toContain(CARD);
});

test("a tool's arguments are masked, also in its error", async () => {
  const output = printed();
  const { model } = await scripted(calling(["pay", { card: CARD }]));
  const agent = (execute: (input: { card: string }) => Promise<void>) => ({
    model,
    tools: { pay: tool({ inputSchema: z.object({ card: z.string() }), execute }) },
  });
  const failing = agent(({ card }) => Promise.reject(new Error(`declined ${card}`)));
  // @ts-expect-error
  durable(failing, { tools: { pay: { sensitive: ["crad"] } } });
  const wrapped = durable(failing, {
    toolDefaults: { sensitive: ["card"] },
    tools: { pay: { sensitive: ["result"] } },
  });
  const { task } = await rig.run(() => ask(wrapped));
  const visible = output() + (await shown(task.id));
  expect(visible).not.toContain(CARD);
  expect(visible).not.toMatch(/\$typescript': '\w/);
});

test.each(["together", "apart"])("a model declares its tools' fields, wrapped %s", async (how) => {
  // The arguments are invalid, so no step of the tool declares the card.
  const { model } = await scripted(calling(["pay", { card: CARD }]));
  const inputSchema = z.object({ card: z.string(), cents: z.number() });
  const tools = { pay: tool({ inputSchema, execute: () => "paid" }) };
  const options = { toolDefaults: { sensitive: ["card", "result"] } };
  const agent =
    how === "together"
      ? durable({ model, tools }, options)
      : { model: durableModel(model), tools: durableTools(tools, options) };
  const { task } = await rig.run(() => ask(agent));
  const reply = JSON.stringify(await rig.client.step(task.id, "model-1"));
  expect(reply).not.toContain(CARD);
  expect(reply).toContain('"toolName":"pay"');
});

// This is the last test, because the restart changes the admin's token.
test("code that may not read a value gets an error instead of a mask", async () => {
  const roles = ["--principal", "service:shop", "--role", "publisher", "--role", "worker"];
  const env = { PATH: process.env.PATH, STANDFAST_DATA: rig.data };
  await rig.server.kill();
  const { stdout } = await promisify(execFile)(BINARY, ["token", "create", ...roles], { env });
  await rig.server.start();
  const address = { url: rig.server.url, token: stdout.trim() };
  const app = new App(address);
  const chat = app.conversation(
    "chat",
    (all: Date[], { born }: { born: Date }) => all.push(born) && born.toJSON(),
    { sensitive: ["born"] },
  );
  const check = ({ born }: { born: Date }) => {
    if (born.getTime() === 0) return DATE;
    throw Object.assign(new Permanent("too young"), { born });
  };
  const checked = app.task("checked", check, { sensitive: ["args"], output: "exact" });
  rig.serve(app);
  const turn = chat.send("k", { born: DATE });
  await expect(turn.result()).rejects.toThrow("reveal");
  await expect(chat.state("k")).rejects.toThrow("reveal");
  await expect(new Client(address).journal((await turn.task()).id)).rejects.toThrow("reveal");
  expect(
    inspect(await collect(chat.stream("k"), (it) => it.type === "end"), { depth: null }),
  ).not.toContain("1984-03");
  expect(await (await turn.task()).status()).toMatchObject({ state: "completed" });
  await expect(turn.edit({ born: "[masked]" })).rejects.toThrow("real value");
  expect(await (await turn.task()).wait()).toMatchObject({ state: "completed" });
  const failure = await checked
    .start({ born: DATE })
    .result()
    .catch((error) => error);
  expect(failure).toMatchObject({ name: "TaskBlocked" });
  expect(inspect(failure, { depth: null })).not.toMatch(/too young|1984-03/);
  expect(await checked.start({ born: new Date(0) }).result()).toEqual(DATE);
});
