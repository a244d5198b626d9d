// The worker of the generated TypeScript programs, with their steps and their trace.

import { AsyncResource } from "node:async_hooks";
import { randomBytes } from "node:crypto";
import { openSync, writeSync } from "node:fs";
import { setTimeout as delay } from "node:timers/promises";
import { App, type Attempt, Permanent } from "standfast";
import { refusals } from "./typescript_refusals.ts";

const settings = JSON.parse(process.env.PROGRAM_SETTINGS ?? "");
export const { retry } = settings;

const app = new App();
const ledger = openSync("ledger", "a");
let boundaries = 0;

// Bound outside any task, where the clock and the random values are the real ones.
const realNow = AsyncResource.bind(() => Date.now());
const nonce = AsyncResource.bind(() => randomBytes(6).toString("hex"));

function write(row: object): void {
  writeSync(ledger, `${JSON.stringify({ pid: process.pid, ms: realNow(), ...row })}\n`);
}

function boundary(): void {
  if (++boundaries !== settings.boundary) return;
  const kill = () => process.kill(process.pid, settings.signal);
  if (settings.delay_ms) setTimeout(kill, settings.delay_ms);
  else kill();
}

/** Writes down what one execution of a program observes. */
export class Trace {
  readonly anyone: string;
  /** Cancels the branches that outlive a failed `Promise.all`, when the program ends. */
  readonly siblings: AbortController[] = [];
  private readonly execution = nonce();

  constructor(private readonly run: string) {
    this.anyone = `${run}/anyone`;
  }

  note(kind: string, label: string | null, value: unknown = null): void {
    write({ kind, label, value, run: this.run, execution: this.execution });
  }

  /** Names a branch uniquely within its task. */
  branch(at: string, site: number): string {
    return `b${site}${at.slice(this.run.length).replaceAll(".", "_")}`;
  }

  asks(signal: string): string {
    this.note("asks", signal);
    return signal;
  }

  got<T>(label: string | null, value: T): T {
    this.note("got", label, value instanceof Error ? value.message : value);
    return value;
  }

  gotAll(labels: string[], values: unknown[]): void {
    for (const [n, label] of labels.entries()) this.got(label, values[n]);
  }
}

export class Semaphore {
  private readonly waiting: (() => void)[] = [];

  constructor(private free: number) {}

  async run<T>(body: () => Promise<T>): Promise<T> {
    if (this.free > 0) this.free--;
    else await new Promise<void>((resolve) => this.waiting.push(resolve));
    try {
      return await body();
    } finally {
      const next = this.waiting.shift();
      if (next) next();
      else this.free++;
    }
  }
}

export const shared = new Semaphore(2);

export function either(outer: AbortSignal | undefined, inner: AbortSignal): AbortSignal {
  return outer ? AbortSignal.any([outer, inner]) : inner;
}

export function unwrap(results: PromiseSettledResult<unknown>[]): unknown[] {
  return results.map((result) => {
    if (result.status === "rejected") throw result.reason;
    return result.value;
  });
}

interface Work {
  call: string;
  ms: number;
  fails?: "never" | "once" | "always";
}

export async function perform({ call, ms, fails }: Work, attempt: Attempt): Promise<string> {
  const { number, signal } = attempt;
  const value = `<${call}#${nonce()}>`;
  const step = `${attempt.task}/${attempt.step}`;
  write({ kind: "ran", label: call, run: call.split(/[./]/)[0], value, step, number });
  boundary();
  await delay(ms, undefined, { signal });
  boundary();
  if (fails === "always") throw new Permanent(value);
  if (fails === "once" && number === 1) throw new Error("try again");
  return value;
}

function step(name: string, feature = "", options: object = {}) {
  return app.step(name, perform, { retry, ...(settings.without.includes(feature) ? {} : options) });
}

export const work = step("work");
export const talk = step("talk", "interruption", { interruptible: true });
export const release = step("release", "cleanup", { cleanup: true });
export const child = app.task("child", (input: Work) => work(input), { retry });

/** Adds what the code reads from the clock and the generator after a stored value. */
export function withNatives(value: unknown): string {
  return [value, Date.now(), performance.now(), Math.random(), crypto.randomUUID()].join();
}

export function serve(programs: Record<number, (t: Trace, at: string) => Promise<void>>) {
  const checkRefusal = refusals(app, retry);
  const main = async ({ seed, run }: { seed: number; run: string }) => {
    const trace = new Trace(run);
    if (seed % 3 === 0) await checkRefusal(seed / 3, run);
    await programs[seed]?.(trace, run);
    for (const controller of trace.siblings) controller.abort();
    trace.note("returned", run);
  };
  app.task("typescript", main, { retry });
  const { concurrency, cache } = settings;
  return app.run({ concurrency, cache: { functions: cache }, graceMs: 200 });
}
