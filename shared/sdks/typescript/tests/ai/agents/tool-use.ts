// Agents for tool results, tool errors, approvals and sub-agents.

import { setTimeout } from "node:timers/promises";
import { dynamicTool, generateText, streamText, tool } from "ai";
import { delegate } from "../../../src/ai.js";
import type { Case, Cases, Env } from "../../differential/case.js";
import { calling, type Script } from "../../models/provider.js";
import { approving, doubler, inputSchema, observe, prompt, settings } from "./parts.js";

class Order {
  constructor(readonly cents: number) {}

  get dollars(): number {
    return this.cents / 100;
  }
}

class OutOfStock extends RangeError {
  readonly left = 0;
}

function reserve(): string {
  throw new OutOfStock(`see https://shop.test/?item=7 ${"and wait ".repeat(500)}`);
}

/** An agent that calls one tool once, and returns the content of its steps. */
function using(toolOf: (env: Env) => object, more: object = {}): Case {
  return {
    script: calling(["work", { n: 1 }]),
    build(env) {
      const agent = settings(
        env,
        { tools: { work: toolOf(env) } },
        { classes: [Order, OutOfStock] },
      );
      return async () =>
        (await generateText({ ...agent, ...more, prompt })).steps.map(({ content }) => content);
    },
  };
}

const nested: Script = (state) =>
  calling([state.messages[0]?.content === prompt ? "work" : "double", { n: 1 }])(state);

async function subAgent(env: Env, tools: object = {}): Promise<string> {
  return (await generateText({ ...settings(env, { tools }), prompt: "Help" })).text;
}

export const toolUse: Cases = {
  "a result that is not JSON": using(() => ({
    inputSchema,
    execute: () => ({
      numbers: [NaN, -Infinity, undefined, 1e21],
      objects: [new Date(5), new Map([[1, new Set("a")]]), Uint8Array.of(1), new Order(250)],
      half: "\ud83d",
      lookalike: { $value: 1, $typescript: {} },
    }),
  })),
  "a result of an unlisted class": {
    ...using(() => ({ inputSchema, execute: () => [new (class Invoice {})()] })),
    refused: /output\[0\] contains an instance of Invoice/,
  },
  "a dynamic tool without a result": using((env) =>
    dynamicTool({ inputSchema, execute: () => env.effect("sent") }),
  ),
  toModelOutput: using(() =>
    tool({
      inputSchema,
      execute: () => ({ order: new Order(250), id: 2n ** 70n }),
      toModelOutput: ({ output }) => ({
        type: "text",
        value: `${output.id}: ${output.order.dollars}`,
      }),
    }),
  ),
  "a tool throws its own class": using(() => ({ inputSchema, execute: () => reserve() })),
  "a tool throws an object": using(() => ({
    inputSchema,
    execute: () => Promise.reject({ code: 7 }),
  })),
  "a tool without execute": using(() => ({ inputSchema }), { toolChoice: "required" }),
  "a repaired call and an unknown tool": {
    ...using(doubler, {
      experimental_repairToolCall: async ({ toolCall }: { toolCall: { toolName: string } }) =>
        toolCall.toolName === "work" ? { ...toolCall, input: '{"n":3}' } : null,
    }),
    script: calling(["work", { n: "three" }], ["unknown", {}]),
  },
  "parallel tools": { ...using(doubler), script: calling(["work", { n: 1 }], ["work", { n: 2 }]) },
  "parallel results arrive in the order in which the tools finish": {
    script: calling(["work", { n: 1 }], ["work", { n: 2 }], ["work", { n: 3 }]),
    build(env) {
      const execute = async ({ n }: { n: number }) => {
        if (n === 1) await setTimeout(100);
        // Uploading a log delays the step's report.
        if (n === 2) console.log("working");
        return n;
      };
      const agent = settings(env, { tools: { work: { inputSchema, execute } } });
      return () => observe(env, streamText({ ...agent, prompt }).fullStream);
    },
  },
  "preliminary results and input hooks": {
    script: calling(["work", { n: 1 }]),
    build: (env) => async () => {
      const inputs: unknown[] = [];
      const work = tool({
        inputSchema,
        onInputDelta: ({ inputTextDelta }) => void inputs.push(inputTextDelta),
        onInputAvailable: ({ input }) => void inputs.push(input),
        async *execute() {
          yield* ["loading", "done"];
        },
      });
      await observe(env, streamText({ ...settings(env, { tools: { work } }), prompt }).fullStream);
      return inputs;
    },
  },
  needsApproval: {
    script: calling(["pay", { n: 9 }]),
    build(env) {
      const tools = { pay: { ...doubler(env), needsApproval: true } };
      return () => approving(settings(env, { tools }));
    },
  },
  "the application's own approval loop": {
    script: calling(["pay", { n: 9 }], ["wire", { n: 8 }]),
    build(env) {
      const pay = { ...doubler(env), needsApproval: ({ n }: { n: number }) => n > 5 };
      const options = { interruptions: true, tools: { wire: { approval: true } } };
      const agent = settings(env, { tools: { pay, wire: doubler(env) } }, options);
      return () => approving(agent, env.event);
    },
  },
  "a model inside a tool": {
    ...using((env) => ({ inputSchema, execute: () => subAgent(env) })),
    script: (state) => (state.tools ? nested(state) : { text: "summary" }),
  },
  "a sub-agent in the same task": {
    script: nested,
    kills: 5,
    build(env) {
      const work = { inputSchema, execute: () => subAgent(env, { double: doubler(env) }) };
      const agent = settings(env, { tools: { work } }, { tools: { work: { durable: false } } });
      return async () => (await generateText({ ...agent, prompt })).text;
    },
  },
  "a sub-agent as a child task": {
    ...using((env) => {
      const run = () => subAgent(env);
      return { inputSchema, execute: env.durable ? delegate(env.app.task("helper", run)) : run };
    }),
    script: (state) => (state.tools ? nested(state) : { text: "summary" }),
  },
};
