// The constructs that the TypeScript SDK refuses. Each must fail its task before any effect.

import { existsSync, writeFileSync } from "node:fs";
import { stat } from "node:fs/promises";
import { type App, ChildFailed, Permanent, runStep, sleep, waitForSignal } from "standfast";

type Effect = () => Promise<unknown>;

const receive = async () => await waitForSignal("never");

/** By a part of its message, code that ends with an effect. */
const REFUSED: Record<string, (effect: Effect) => Promise<unknown>> = {
  async "cannot be told apart"(effect) {
    await Promise.all([1, 2].map((n) => stat(".").then(() => runStep("twin", () => n))));
    await effect();
  },
  async "Only race() and timeout() withdraw"(effect) {
    for (const _ of [1, 2]) await Promise.race([receive(), sleep(1)]);
    await effect();
  },
  async "returned without awaiting"(effect) {
    void sleep("1h").then(effect);
  },
  async "use Promise.allSettled"(effect) {
    await Promise.all([sleep("1h").then(effect), Promise.reject(new Error("down"))]).catch(() => {});
  },
  async "assigned to the variable `total`"(effect) {
    let total = 0;
    await runStep("add", () => ++total);
    await effect();
  },
  async "which a replay cannot restore"(effect) {
    const hooks: object[] = [];
    await runStep("hook", () => hooks.push(() => {}));
    await effect();
  },
  async "getRandomValues()"(effect) {
    await (async () => crypto.getRandomValues(new Uint8Array(4)))().catch(() => {});
    await effect();
  },
  async "read the time"(effect) {
    for (const end = Date.now() + 1; Date.now() < end; );
    await effect();
  },
  async "remove unref()"(effect) {
    await new Promise((resolve) => setTimeout(() => resolve(effect()), 1).unref());
  },
};

/** Returns task code that runs one of them in a child task, and throws unless it is refused. */
export function refusals(app: App, retry: object): (seed: number, run: string) => Promise<void> {
  const effect = app.step("effect", (file: string) => writeFileSync(file, ""), { retry });
  const hasRun = app.step("has_run", (file: string) => existsSync(file), { retry });
  const body = ({ message, file }: { message: string; file: string }) =>
    REFUSED[message]?.(() => effect(file));
  const child = app.task("refused", body, { retry });
  return async (seed, run) => {
    const messages = Object.keys(REFUSED);
    const [message = "", file] = [messages[seed % messages.length], `effect-${run}`];
    const outcome = await child({ message, file }).then(
      () => "it completed",
      (error) => (error instanceof ChildFailed ? error.message : Promise.reject(error)),
    );
    if (!outcome.includes(message)) throw new Permanent(`expected "${message}", but ${outcome}`);
    if (await hasRun(file)) throw new Permanent(`an effect ran before "${message}"`);
  };
}
