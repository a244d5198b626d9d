// Runs agents plainly, as tasks under a budget, and with their worker killed after every step.

import assert from "node:assert/strict";
import { type ChildProcess, fork } from "node:child_process";
import { once } from "node:events";
import { symlink } from "node:fs/promises";
import { join, resolve } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { build } from "esbuild";
import { type LocalServer, localServer } from "../../src/testing.js";
import { Http } from "../../src/transport/http.js";
import { Provider } from "../models/provider.js";
import type { Boundary, Case, Cases, Ending, Job, Mode, Report } from "./case.js";
import { taskName } from "./case.js";

const POLL_MS = 100;

export interface Options {
  /** The path of a module that exports `cases`. The current directory must be this package. */
  module: string;
  binary: string;
  /** Replaces packages in the workers. */
  alias?: Record<string, string>;
  /** The names of the cases to run. */
  only?: string[];
  /** How long a run may go without progress. */
  timeoutMs?: number;
}

export interface Observation extends Ending {
  requests: unknown[];
  effects: unknown[];
  /** Why the task did not complete. */
  stopped?: string;
  steps: string[];
  /** The steps that asked for an answer. */
  questions: string[];
  /** In millionths. */
  spent: Record<string, number>;
  kills: number;
  /** The output of the workers, which all cases share. */
  log?: string;
}

export type Comparison = Record<Mode, Observation>;

export async function compare(cases: Cases, options: Options): Promise<Record<string, Comparison>> {
  const server = await localServer({ binary: options.binary });
  const results: Record<string, Comparison> = {};
  try {
    const program = await bundle(options, server.folder);
    for (const mode of ["plain", "task", "killed"] as const) {
      const subjects = await new Run(mode, cases, server, program).finish(options);
      for (const { name, seen } of subjects) {
        results[name] = { ...results[name], [mode]: seen } as Comparison;
      }
    }
  } finally {
    await server.close();
  }
  return results;
}

/** Throws at the first difference from the plain run. */
export function assertSame(it: Case, { plain, task, killed }: Comparison): void {
  assert.equal(plain.error?.class, it.throws, `the plain run threw ${JSON.stringify(plain.error)}`);
  for (const [mode, run] of Object.entries({ task, killed })) {
    if (it.refused) {
      assert.match(run.stopped ?? "the task completed", it.refused);
      assert.doesNotMatch(JSON.stringify(run.requests), it.refused);
      continue;
    }
    if (!it.throws) assert.equal(run.stopped, undefined, `${mode}: ${run.stopped}`);
    for (const field of ["error", "output", "effects", "requests", "events"] as const) {
      assert.deepEqual({ mode, [field]: run[field] }, { mode, [field]: plain[field] });
    }
  }
  if (it.refused) return;
  for (const meter of ["usd", "tokens"]) assert.equal(killed.spent[meter], task.spent[meter]);
  assert.ok(killed.kills >= (it.kills ?? 1), `the worker was killed only ${killed.kills} times`);
}

async function bundle({ module, alias }: Options, folder: string): Promise<string> {
  const outfile = join(folder, "worker.mjs");
  const contents = `import { work } from "./tests/differential/worker.ts";
    import { cases } from ${JSON.stringify(resolve(module))};
    work(cases);`;
  const own = { "standfast/ai": "./src/ai.ts", "standfast/fetch": "./src/fetch.ts" };
  await build({
    stdin: { contents, resolveDir: resolve() },
    alias: { standfast: "./src/index.ts", ...own, ...alias },
    ...{ outfile, bundle: true, keepNames: true },
    ...({ platform: "node", format: "esm", packages: "external" } as const),
  });
  await symlink(resolve("node_modules"), join(folder, "node_modules"));
  return outfile;
}

/** One case in one run. */
class Subject {
  readonly provider: Provider;
  readonly seen: Observation;
  task = "";
  isOver = false;

  constructor(
    readonly name: string,
    readonly definition: Case,
  ) {
    this.provider = new Provider(definition.script);
    const { requests } = this.provider;
    this.seen = { requests, effects: [], steps: [], questions: [], spent: {}, kills: 0 };
  }

  end(stopped?: string): void {
    if (!this.isOver && stopped) this.seen.stopped = stopped;
    this.isOver = true;
  }
}

/** All cases share each worker, so the longest one determines the number of processes. */
class Run {
  private readonly subjects: Subject[] = [];
  private readonly passed: string[] = [];
  private child!: ChildProcess;
  private log = "";
  private boundaries: Boundary[] | undefined;
  private progressAt = performance.now();

  constructor(
    private readonly mode: Mode,
    private readonly cases: Cases,
    private readonly server: LocalServer,
    private readonly program: string,
  ) {}

  private get open(): Subject[] {
    return this.subjects.filter(({ isOver }) => !isOver);
  }

  async finish({ only = Object.keys(this.cases), timeoutMs = 240_000 }: Options) {
    try {
      for (const name of only) await this.start(new Subject(name, this.cases[name] as Case));
      this.spawn();
      while (this.open.length > 0 && performance.now() < this.progressAt + timeoutMs) {
        await this.advance();
      }
      for (const subject of this.open) subject.end(`timed out:\n${this.log.slice(-2000)}`);
      this.child.send("flush");
      await once(this.child, "flushed");
    } finally {
      this.child?.kill("SIGKILL");
      for (const { provider } of this.subjects) provider.close();
    }
    for (const subject of this.subjects) await this.collect(subject);
    return this.subjects;
  }

  private async start(subject: Subject): Promise<void> {
    this.subjects.push(subject);
    await subject.provider.start();
    if (this.mode === "plain") return;
    const name = taskName(this.mode, this.cases, subject.name);
    const { limits = { usd: 100_000 } } = subject.definition;
    const options = { waitForHandlers: true, lease: { limits } };
    subject.task = (await this.server.client.startFunction(name, {}, options)).id;
  }

  private spawn(): void {
    const { mode, passed, server } = this;
    const env = { AI_SDK_VERSION: process.env.AI_SDK_VERSION, STANDFAST_TOKEN: server.token };
    this.child = fork(this.program, { cwd: server.folder, env, execArgv: [], silent: true });
    for (const output of [this.child.stdout, this.child.stderr]) {
      output?.on("data", (bytes) => {
        this.log += bytes;
      });
    }
    this.child.on("message", (report: Report) => this.receive(report));
    const urls = Object.fromEntries(this.open.map((it) => [it.name, it.provider.url]));
    this.child.send({ mode, passed, urls, server: server.url } satisfies Job);
  }

  private receive(report: Report): void {
    // An agent in an endless loop has effects too.
    if (report.type !== "effect") this.progressAt = performance.now();
    if (report.type === "flushed") this.child.emit("flushed");
    else if (report.type === "paused") this.boundaries = report.boundaries;
    else {
      const subject = this.subjects.find(({ name }) => name === report.name) as Subject;
      if (report.type === "effect") subject.seen.effects.push(report.values);
      else {
        Object.assign(subject.seen, report.ending);
        if (this.mode === "plain") subject.end();
      }
    }
  }

  private async advance(): Promise<void> {
    await delay(POLL_MS);
    assert.equal(this.child.exitCode, null, `the worker exited:\n${this.log}`);
    if (this.mode === "plain") return;
    if (this.boundaries) await this.restart(this.boundaries);
    await this.readInbox();
    for (const subject of this.open.filter(({ seen }) => seen.events)) {
      const { state } = await this.server.client.get(subject.task);
      if (state === "completed") subject.end();
      else if (state === "failed") subject.end(subject.seen.error?.message ?? state);
    }
  }

  private async restart(boundaries: Boundary[]): Promise<void> {
    this.boundaries = undefined;
    this.child.kill("SIGKILL");
    await once(this.child, "exit");
    const http = new Http({ url: this.server.url, token: this.server.token });
    for (const { task, step, call, holder } of boundaries) {
      this.passed.push(`${task}/${call}`);
      const subject = await this.subjectOf(task);
      if (subject) subject.seen.kills++;
      // Saves waiting for the claim to expire.
      const body = { ...holder, reason: "killed" };
      await http.once({ method: "POST", path: ["claims", task, step, "hand-back"], body });
    }
    this.spawn();
  }

  private async readInbox(): Promise<void> {
    const { client } = this.server;
    for await (const item of client.inbox()) {
      const { task, hold, question } = item;
      const subject = await this.subjectOf(task);
      if (!subject || subject.isOver) continue;
      if (!question || !hold.step) subject.end(JSON.stringify(hold));
      else {
        const { answer, ...more } = subject.definition.answer?.(item) ?? { answer: "approve" };
        subject.seen.questions.push(hold.step);
        await client.answer({ task, step: hold.step }, answer, {
          digest: question.digest,
          ...more,
        });
      }
    }
  }

  private async subjectOf(task: string): Promise<Subject | undefined> {
    const own = this.subjects.find((it) => it.task === task);
    const parent = own ? undefined : (await this.server.client.get(task)).parent;
    return parent ? this.subjectOf(parent.id) : own;
  }

  private async collect({ task, seen }: Subject): Promise<void> {
    seen.log = this.log;
    // Parallel calls have no order.
    for (const list of [seen.requests, seen.effects]) {
      list.sort((one, other) => JSON.stringify(one).localeCompare(JSON.stringify(other)));
    }
    if (this.mode === "plain") return;
    const { client } = this.server;
    seen.steps = (await client.journal(task)).entries.map(({ step }) => step);
    seen.spent = (await client.lease(task)).spent_micros;
    if (!seen.stopped) assert.ok((await client.verify(task)).ok);
  }
}
