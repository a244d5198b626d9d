// An app that interprets the programs of `shared/sdks/vectors/scenarios.json`.

import { once } from "node:events";
import { readFileSync } from "node:fs";
import * as sf from "../src/index.js";
import { durationMs } from "../src/values/duration.js";

// biome-ignore lint/suspicious/noExplicitAny: scenarios.md describes the fields
export type Json = Record<string, any>;

const FILE: { steps: Record<string, Json>; scenarios: Json[] } = JSON.parse(
  readFileSync(new URL("../../vectors/scenarios.json", import.meta.url), "utf8"),
);
export const SCENARIOS = FILE.scenarios.map((it, n): Json => ({ ...it, task: `scenario${n}` }));
export const HANGING = ["hang", "talk"];
const PADDING = "x".repeat(300);

class Down extends Error {
  override name = "Down";
}

class Declined extends sf.Permanent {
  override name = "Declined";
  readonly code = 51;
}

export class Interpreter {
  readonly app = new sf.App();
  ran: string[] = [];
  tasks = new Set<string>();
  /** The steps that are waiting to be cancelled. */
  readonly hanging = new Set<string>();
  version = 0;
  private readonly steps: Json = {};
  private readonly child = this.define("child", {});
  /** The call that first sent each idempotency key. */
  private readonly senders = new Map<string, string>();

  constructor() {
    for (const [name, { undo, ...options }] of Object.entries(FILE.steps)) {
      const body = (does: Json, attempt: sf.Attempt) => this.behave(name, does, attempt);
      const all = { ...options, ...(undo && { undo: this.steps[undo] }) };
      this.steps[name] = this.app.step(name, body, all);
    }
  }

  define(name: string, options: sf.TaskOptions) {
    const body = ({ program }: { program: Json[] }, { id }: sf.TaskContext) => {
      this.tasks.add(id);
      return this.run(program);
    };
    return this.app.task(name, body, options);
  }

  private async behave(name: string, does: Json, attempt: sf.Attempt): Promise<unknown> {
    const { result, value = result, fails = 0, costs, reserves, reads, pauses, sends } = does;
    const finish = (key?: string) => {
      const call = `${attempt.task}/${attempt.step}`;
      if (key && !this.senders.has(key)) this.senders.set(key, call);
      if (key) this.ran.push(`${this.senders.get(key) === call ? "sent" : "resent"} ${value}`);
      if (fails === "permanently") throw new Declined("declined");
      if (attempt.number <= fails) throw new Down("down");
      return value;
    };
    if (HANGING.includes(name)) {
      this.hanging.add(name);
      await once(attempt.signal, "abort");
      this.hanging.delete(name);
      throw attempt.signal.reason;
    }
    if (does.padded && does.padding !== PADDING) throw new Down("the arguments have changed");
    this.ran.push(`${name} ${value}`);
    if (costs !== undefined) attempt.addCost({ usd: costs });
    if (reserves) await attempt.reserve({ usd: reserves });
    if (reads) await attempt.source(reads, "1");
    if (pauses) await this.app.client.pause(attempt.task);
    if (!sends) return finish();
    return await attempt.effect({ name: "send", class: sends, request: value, send: finish });
  }

  private async run(program: Json[]): Promise<unknown[]> {
    const results = [];
    for (const operation of program) results.push((await this.begin(operation)) ?? null);
    return results;
  }

  private begin(op: Json, signal?: AbortSignal): Promise<unknown> {
    const [[kind, subject]] = Object.entries(op) as [[string, Json[string]]];
    const { [kind]: _, options: given = {}, by_name, times = 1, key, timeout, ...does } = op;
    if (op.padded) does.padding = PADDING;
    const { raise_on_failure, ...rest } = given;
    const options = { ...rest, ...(raise_on_failure && { throwOnFailure: true }), signal };
    const repeated = () => Array.from({ length: times }, () => subject).flat();
    switch (kind) {
      case "call":
        return by_name ? sf.call(subject, does, options) : this.steps[subject](does, options);
      case "closure": {
        const self = sf.unrecorded(this);
        return sf.runStep(subject, (attempt) => self.behave(subject, does, attempt), options);
      }
      case "child":
        return this.child({ program: subject }, options);
      case "start":
        return this.child.start({ program: subject }, given).then(() => null);
      case "continue":
        return sf.continueAsNew({ program: subject });
      case "sleep":
        return sf.sleep(subject, { signal });
      case "signal":
        return sf.waitForSignal(subject, { key, timeout, signal });
      case "input":
        return sf.requestInput(subject, { timeout, signal });
      case "checkpoint":
        return sf.checkpoint(subject);
      case "all":
        return Promise.all(repeated().map((program) => this.run(program)));
      case "background":
        for (const operation of repeated()) void this.run([operation]);
        return Promise.resolve();
      case "race": {
        const losers = new AbortController();
        const racers = subject.map((operation: Json) => this.begin(operation, losers.signal));
        return Promise.race(racers).finally(() => op.keeps || losers.abort());
      }
      case "timeout":
        return this.begin(op.do, AbortSignal.timeout(durationMs(subject)));
      case "try":
        return this.run(subject).catch((error) => describe(error, op.swallows));
      case "do":
        return this.run(subject).finally(() => this.run(op.finally ?? []));
      case "throw":
        this.ran.push("throw");
        throw new (subject === "Down" ? Down : Declined)("thrown");
      case "versions":
        return this.begin(subject[this.version]);
      case "patched":
        return this.begin(op.do[Number(sf.patched(subject))]);
      default:
        throw new sf.Permanent(`unknown operation ${kind}`);
    }
  }
}

function describe(error: Json, swallows: boolean): Json {
  if (error instanceof sf.TaskCancelled && !swallows) throw error;
  const { name, remoteType: type, note, data } = error as Json;
  return { error: name === "CallCancelled" ? "Timeout" : name, type, note, code: data?.code };
}
