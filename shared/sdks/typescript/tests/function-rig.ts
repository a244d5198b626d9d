// A real server for tests of durable functions.

import { expect, onTestFinished } from "vitest";
import { App, type Schemas, type TaskHandle, type Turn, type WorkerOptions } from "../src/index.js";
import { Rig, until } from "./rig.js";

export class FunctionRig extends Rig {
  app(): App {
    return new App({ url: this.server.url });
  }

  /** Runs a worker until the test ends or the returned function is called. */
  serve(app: App, options: WorkerOptions = {}): () => Promise<void> {
    const worker = app.worker({ graceMs: 10_000, ...options });
    const running = worker.run();
    const stop = () => {
      worker.stop();
      return running;
    };
    onTestFinished(stop);
    return stop;
  }

  /** Waits for a task's result and verifies its history. */
  async result<T>(handle: TaskHandle<T, string | Promise<string>>): Promise<T> {
    const output = await handle.result({ timeoutMs: 40_000 });
    expect(await this.client.verify(await handle.id)).toMatchObject({ ok: true });
    return output;
  }

  /** Waits for a turn's result and verifies its history. */
  async reply<T>(turn: Pick<Turn<T>, "result" | "task">): Promise<T> {
    await turn.result({ timeoutMs: 40_000 });
    return this.result(await turn.task());
  }

  /** Waits until a turn is suspended with this call open, and returns its task. */
  async waiting<T>(turn: Pick<Turn<T>, "task">, call = "signal.go-1"): Promise<TaskHandle<T>> {
    const task = await turn.task({ timeoutMs: 40_000 });
    await this.suspended(task.id, call);
    return task;
  }

  /** Waits until the function is suspended with this call open. */
  async suspended(task: string, call: string): Promise<void> {
    await until(async () => (await this.client.journal(task)).open.includes(call));
    await until(async () => (await this.client.step(task, "main")).state !== "running");
  }

  /** Waits for a hold on the task, or on a particular step. */
  held(task: string, step?: string): Promise<Schemas["InboxItem"]> {
    return until(async () => {
      for await (const item of this.client.inbox()) {
        if (item.task === task && (!step || item.hold.step === step)) return item;
      }
    });
  }

  async answer(task: string, step: string, answer: string, more: object = {}): Promise<void> {
    const digest = (await this.held(task, step)).question?.digest ?? null;
    await this.client.answer({ task, step }, answer, { digest, ...more });
  }

  /** Sends a request with a scoped token, which must succeed. */
  async scoped(token: string, path: string, body?: object): Promise<Response> {
    const response = await fetch(`${this.server.url}/v1/scope${path}`, {
      headers: { authorization: `Bearer ${token}`, "content-type": "application/json" },
      signal: AbortSignal.timeout(40_000),
      ...(body && { method: "POST", body: JSON.stringify(body) }),
    });
    if (!response.ok) throw new Error(await response.text());
    return response;
  }

  async rewind(task: string, request: Schemas["RewindRequest"]): Promise<Schemas["RewindPlan"]> {
    const preview = await this.client.rewindPlan(task, request);
    await this.client.rewind(task, { ...request, digest: preview.digest });
    return preview;
  }
}
