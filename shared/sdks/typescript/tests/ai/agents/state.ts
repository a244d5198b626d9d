// Agents whose tools change the context, or objects that they capture.

import { EventEmitter } from "node:events";
import { setImmediate } from "node:timers/promises";
import { generateText, streamText, tool } from "ai";
import type { Cases } from "../../differential/case.js";
import { calling } from "../../models/provider.js";
import { contextOf, withContext } from "../portable.js";
import { inputSchema, prompt, rounds, settings } from "./parts.js";

class Cart {
  price = 100;
  readonly coupons: Coupon[] = [];

  discount(amount: number): void {
    this.price -= amount;
    this.coupons.push(new Coupon(amount));
  }
}

class Coupon {
  constructor(readonly amount: number) {}
}

export const state: Cases = {
  "a tool changes the context": {
    script: rounds([["discount", { n: 20 }]], [["charge", { n: 0 }]]),
    kills: 5,
    build(env) {
      const bank = new EventEmitter().on("charge", (price) => env.effect("charged", price));
      const shop = contextOf<{ cart: Cart; bank: EventEmitter }>;
      const tools = {
        discount: tool({ inputSchema, execute: ({ n }, it) => shop(it).cart.discount(n) }),
        charge: tool({
          inputSchema,
          execute: (_, it) => shop(it).bank.emit("charge", shop(it).cart.price),
        }),
      };
      const agent = settings(env, { tools }, { classes: [Coupon] });
      return async () => {
        const cart = new Cart();
        const prepareStep = () => ({ system: `The price is ${cart.price}` });
        await generateText({
          ...agent,
          ...withContext({ cart, bank }, tools),
          prepareStep,
          prompt,
        });
        return [cart, cart.coupons];
      };
    },
  },
  "parallel tools change the context, and one throws": {
    script: calling(["add", { n: 1 }], ["add", { n: 2 }], ["add", { n: 4 }]),
    kills: 5,
    build: (env) => async () => {
      const sum = { total: 0, terms: new Set<number>() };
      const add = tool({
        inputSchema,
        async execute({ n }, options) {
          await setImmediate();
          contextOf<typeof sum>(options).total += n;
          contextOf<typeof sum>(options).terms.add(n);
          if (n === 2) throw new Error("even");
        },
      });
      const agent = { ...settings(env, { tools: { add } }), ...withContext(sum, { add }) };
      await streamText({ ...agent, prompt }).consumeStream();
      return sum;
    },
  },
  "a tool changes an object that it captures": {
    script: calling(["note", { n: 1 }]),
    build: (env) => async () => {
      const notes: object[] = [];
      const remember = (n: number) => notes.push({ n, at: new Date(n) });
      const note = tool({ inputSchema, execute: ({ n }) => remember(n) });
      await generateText({ ...settings(env, { tools: { note } }), prompt });
      return notes;
    },
  },
};
