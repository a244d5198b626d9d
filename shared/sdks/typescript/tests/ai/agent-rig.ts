// Runs agents on a real server.

import { randomUUID } from "node:crypto";
import { generateText, type LanguageModel, stepCountIs, streamText, type ToolSet } from "ai";
import type { App, Schemas, TaskHandle, TaskOptions } from "../../src/index.js";
import { FunctionRig } from "../function-rig.js";

export const IS_LONG = process.env.STANDFAST_TEST_LONG === "1";
export const MODES = ["generate", "stream"] as const;
export const AT_ONCE = { backoff: "0s" };

type Agent = { model: LanguageModel; tools?: object };

/** Runs an agent's loop and returns its last text. */
export async function ask(agent: Agent, mode: (typeof MODES)[number] = "generate", prompt = "Hi") {
  const settings = { model: agent.model, tools: agent.tools as ToolSet, prompt };
  const stopWhen = stepCountIs(500);
  if (mode === "stream") return streamText({ ...settings, stopWhen }).text;
  return (await generateText({ ...settings, stopWhen })).text;
}

export class AgentRig extends FunctionRig {
  /** Starts a task and a worker that replays it whenever it resumes. */
  async start<T>(body: () => T, options: TaskOptions = {}, app: App = this.app()) {
    const task = app.task(`agent-${randomUUID()}`, body, options);
    this.serve(app, { cache: { functions: 0 }, graceMs: 0 });
    await this.online(task.name);
    return task.start();
  }

  async run<T>(body: () => T, options: TaskOptions = {}, app: App = this.app()) {
    const task = await this.start(body, options, app);
    return { task, output: await this.result(task) };
  }

  async calls(task: string): Promise<string[]> {
    return (await this.client.journal(task)).entries.map(({ step }) => step);
  }

  /** Returns the task's spending by meter. */
  async spent(task: string): Promise<Record<string, number>> {
    const { spent_micros } = await this.client.lease(task);
    return Object.fromEntries(Object.entries(spent_micros).map(([key, n]) => [key, n / 1e6]));
  }

  async card(task: string, step: string): Promise<Schemas["Asked"] | undefined> {
    return (await this.held(task, step)).question?.asked;
  }

  async events(task: TaskHandle<unknown>): Promise<object[]> {
    const events = [];
    for await (const event of task.stream()) events.push(event);
    return events;
  }
}
