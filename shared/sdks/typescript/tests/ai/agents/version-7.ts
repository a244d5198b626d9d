// Agents for the features that AI SDK 7 has added. The tests are typed for version 6.

import * as ai from "ai";
import { z } from "zod";
import type { Case, Cases } from "../../differential/case.js";
import { calling } from "../../models/provider.js";
import { contextOf } from "../portable.js";
import { approving, doubler, inputSchema, prompt, rounds, settings } from "./parts.js";

const policy = ({ n }: { n: number }) =>
  [{ type: "denied", reason: "nothing to pay" }, "approved", "user-approval"][n];

function paying(toolApproval: unknown, interruptions = false): Case {
  return {
    script: rounds(
      [
        ["pay", { n: 0 }],
        ["pay", { n: 1 }],
      ],
      [["pay", { n: 2 }]],
    ),
    build(env) {
      const tools = { pay: { ...doubler(env), needsApproval: true } };
      const onAsked = interruptions ? env.event : undefined;
      return () => approving(settings(env, { tools, toolApproval }, { interruptions }), onAsked);
    },
  };
}

export const version7: Cases = {
  "toolApproval by tool": paying({ pay: policy }),
  "toolApproval with interruptions": paying({ pay: policy }, true),
  "toolApproval as a function": paying(async (it: { toolCall: { input: { n: number } } }) =>
    policy(it.toolCall.input),
  ),
  "tool search": {
    script: rounds([["search", { query: "double" }]], [["double", { n: 1 }]]),
    build(env) {
      const search = Reflect.get(ai, "toolSearch")();
      const tools = { search, double: { ...doubler(env), deferLoading: true } };
      return async () => (await ai.generateText({ ...settings(env, { tools }), prompt })).text;
    },
  },
  "a context that its schema copies": {
    script: calling(["count", { n: 1 }], ["count", { n: 2 }]),
    build: (env) => async () => {
      const context = { copied: 0, kept: { total: 0 } };
      const execute = ({ n }: { n: number }, options: object) => {
        contextOf<typeof context>(options).kept.total += n;
        return ++contextOf<typeof context>(options).copied;
      };
      const contextSchema = z.object({ copied: z.number(), kept: z.any() });
      const agent = settings(env, { tools: { count: { inputSchema, contextSchema, execute } } });
      await ai.generateText({ ...agent, ...{ toolsContext: { count: context } }, prompt });
      return context;
    },
  },
};
