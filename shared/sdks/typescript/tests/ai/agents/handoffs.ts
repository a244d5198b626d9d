// Agents whose tools run, choose or return other agents.

import { generateText, ToolLoopAgent } from "ai";
import type { Case, Cases, Env } from "../../differential/case.js";
import { calling, type Script } from "../../models/provider.js";
import { contextOf, withContext } from "../portable.js";
import { doubler, inputSchema, prompt, rounds, settings } from "./parts.js";

const ROLES = { sales: { system: "Sell." }, repairs: { system: "Repair." } };

const nested: Script = (state) =>
  calling([state.messages[0]?.content === prompt ? "work" : "inner", { n: 1 }])(state);

async function run(env: Env, execute: () => unknown) {
  return generateText({ ...settings(env, { tools: { work: { inputSchema, execute } } }), prompt });
}

function delegating(settingsOf: (env: Env) => ReturnType<typeof settings>): Case {
  return {
    script: nested,
    build(env) {
      const helper = new ToolLoopAgent(settingsOf(env));
      return async () =>
        (await run(env, async () => (await helper.stream({ prompt: "Help" })).text)).text;
    },
  };
}

export const handoffs: Cases = {
  "a sub-agent's tools and callbacks change the task's objects": {
    script: nested,
    build: (env) => async () => {
      const [notes, usage, cart] = [[] as string[], { steps: 0 }, { price: 100 }];
      const execute = (_: unknown, it: object) =>
        notes.push(`${--contextOf<typeof cart>(it).price}`);
      const tools = { inner: { inputSchema, execute } };
      const helper = new ToolLoopAgent({
        ...settings(env, { tools }),
        ...withContext(cart, tools),
        onStepFinish: () => void usage.steps++,
      });
      const { text } = await run(env, async () => (await helper.generate({ prompt: "Help" })).text);
      return [text, notes, usage, cart];
    },
  },
  "a sub-agent's retried request repeats no tool": {
    ...delegating((env) => settings(env, { tools: { inner: doubler(env) } })),
    script: (it) =>
      it.index === 2 ? { status: 503, headers: { "retry-after-ms": "1" } } : nested(it),
  },
  "a sub-agent's tool needs approval": {
    ...delegating((env) =>
      settings(env, { tools: { inner: { ...doubler(env), needsApproval: true } } }),
    ),
    refused: /needs a step for `approval` and was called inside step/,
  },
  "a sub-agent's tool has an effect": {
    ...delegating((env) =>
      settings(
        env,
        { tools: { inner: doubler(env) } },
        { toolDefaults: { effect: "irreversible" } },
      ),
    ),
    refused: /needs a step for `effect` and was called inside step/,
  },
  "parallel tools assign to and read the fields of the task's object": {
    script: rounds(
      [
        ["move", { n: 1 }],
        ["move", { n: 2 }],
        ["show", { n: 0 }],
      ],
      [["show", { n: 0 }]],
    ),
    kills: 6,
    build: (env) => async () => {
      const state = { role: ROLES.sales, total: 0 };
      const execute = ({ n }: { n: number }) => {
        env.effect("moved", n);
        state.role = ROLES.repairs;
        state.total += n;
      };
      const tools = {
        show: { inputSchema, execute: () => state.total },
        move: { inputSchema, execute },
      };
      await generateText({ ...settings(env, { tools }), prepareStep: () => state.role, prompt });
      return state;
    },
  },
  "a tool assigns to a variable": {
    script: calling(["work", { n: 1 }]),
    refused: /assigned to the variable `role`/,
    build: (env) => async () => {
      let role = ROLES.sales;
      await run(env, () => {
        role = ROLES.repairs;
      });
      return role;
    },
  },
  "a tool returns an agent": {
    script: calling(["work", { n: 1 }]),
    refused: /the result of the tool work cannot be restored/,
    build: (env) => async () => {
      const execute = () => new ToolLoopAgent(settings(env));
      const toModelOutput = () => ({ type: "text", value: "moved" });
      const tools = { work: { inputSchema, execute, toModelOutput } };
      return (await generateText({ ...settings(env, { tools }), prompt })).text;
    },
  },
};
