// Tasks that use what only released SDKs could record. `old-journals.json` has their journals, from
// `runTask` at commit 7d4c791a.

import { generateText, stepCountIs, ToolLoopAgent, type ToolSet } from "ai";
import { z } from "zod";
import { durable } from "../src/ai.js";
import { App, sleep, waitForSignal } from "../src/index.js";
import { after, type Scenario } from "../src/testing.js";
import { scripted } from "./ai/scripted-model.js";

/** The released SDK ran these with `Promise.race`, which the upgrade replaces with `race`. */
type Race = (...branches: (() => Promise<unknown>)[]) => Promise<unknown>;

export interface Case {
  define(race: Race): Promise<() => Promise<unknown>>;
  scenario?: Scenario;
  output: unknown;
}

const inputSchema = z.object({ n: z.number() });

class Money {
  constructor(readonly cents: number) {}

  toString(): string {
    return `$${this.cents / 100}`;
  }
}

const billing = new ToolLoopAgent({ id: "billing", model: "none" });
const PLANS = { gold: { discount: 20 } };

/** Returns a function that lets a model call each of its tools twice, one after the other. */
async function asker(...names: string[]) {
  const calls = [...names, ...names];
  const { model } = await scripted(({ turn }) =>
    calls[turn] ? { id: turn + 1, calls: [[calls[turn], { n: turn + 1 }]] } : { text: "Done" },
  );
  return (tools: object, experimental_context?: object) =>
    generateText({
      ...durable({ model, tools: tools as ToolSet }),
      experimental_context,
      stopWhen: stepCountIs(9),
      prompt: "Hi",
    });
}

export const CASES: Record<string, Case> = {
  counter: {
    async define() {
      const ask = await asker("add");
      return async () => {
        let total = 0;
        await ask({ add: { inputSchema, execute: ({ n }: { n: number }) => (total += n) } });
        return total;
      };
    },
    output: 3,
  },
  variable: {
    async define() {
      const ask = await asker("open", "add");
      return async () => {
        let cart: number[] | undefined;
        const execute = () => {
          cart = [...(cart ?? []), 0];
        };
        const open = { inputSchema, execute };
        const add = { inputSchema, execute: ({ n }: { n: number }) => cart?.push(n) };
        await ask({ open, add });
        return cart;
      };
    },
    output: [0, 2, 0, 4],
  },
  references: {
    async define() {
      const ask = await asker("transfer");
      return async () => {
        const state: { agent?: unknown } = {};
        let plan: unknown;
        const execute = () => {
          state.agent = billing;
          plan = PLANS.gold;
          return { agent: billing };
        };
        const { steps } = await ask({ transfer: { inputSchema, execute } });
        const result = steps[0]?.toolResults[0]?.output;
        return [state.agent === billing, plan === PLANS.gold, result.agent === billing];
      };
    },
    output: [true, true, true],
  },
  classes: {
    async define() {
      const ask = await asker("quote");
      return async () => {
        const quotes: Money[] = [];
        const execute = ({ n }: { n: number }) => {
          quotes.push(new Money(n * 100));
          return new Money(50);
        };
        const { steps } = await ask({ quote: { inputSchema, execute } });
        return [...quotes, steps[0]?.toolResults[0]?.output].join();
      };
    },
    output: "$1,$2,$0.5",
  },
  race: {
    async define(race) {
      const receive = async () => (await waitForSignal<number>("reply")) * 2;
      const remind = async () => void (await sleep("1h"));
      return async () => {
        const seen: unknown[] = [];
        while (seen.length < 5) seen.push((await race(receive, remind)) ?? "reminder");
        return seen;
      };
    },
    scenario: { signals: { reply: [after("150m", 1), after("160m", 2)] } },
    output: ["reminder", "reminder", 2, 4, "reminder"],
  },
};

export async function taskOf(name: string, race: Race) {
  return new App().task(name, await (CASES[name] as Case).define(race));
}
