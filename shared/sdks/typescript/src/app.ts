// Defines durable functions and their steps.

import { randomUUID } from "node:crypto";
import { Client, type ClientOptions } from "./client/client.js";
import { copy } from "./codec.js";
import { withAcceptance } from "./functions/acceptance.js";
import { callChild, startDetached } from "./functions/children.js";
import { activeTask, asStep, callingTask } from "./functions/context.js";
import {
  checkOneInput,
  type Registry,
  type Result,
  type StepDefinitionOptions,
  type StepFunction,
  splitCleanup,
  splitSchedule,
  stepFields,
  type TaskBody,
  type TaskDefinition,
  type TaskDefinitionOptions,
  type TaskFunction,
  type TaskStartOptions,
  taskInput,
} from "./functions/definitions.js";
import { BUILT_IN } from "./functions/operations.js";
import { call, runPlain } from "./functions/steps.js";
import type { Handler } from "./handler.js";
import { STEP_FIELDS } from "./plan.js";
import { checkName } from "./worker/attempt.js";
import { Worker, type WorkerOptions } from "./worker/worker.js";

/** A set of tasks and steps. Connects on first use. */
export class App {
  readonly client: Client;

  // Truly private, so that logging an app does not reveal its token.
  readonly #options: ClientOptions;
  private readonly registry: Registry = { steps: new Map(), tasks: new Map(), cleanup: [] };

  constructor(options: ClientOptions = {}) {
    this.#options = options;
    this.client = new Client(options);
  }

  /** Defines a step: a unit of work that is retried on failure, and whose result is recorded. */
  step<Input, Output>(
    name: string,
    body: Handler<Input, Output>,
    all: StepDefinitionOptions<Result<NoInfer<Output>>> = {},
  ): StepFunction<Input, Output> {
    this.check("step", name, body);
    const { options, isCleanup } = splitCleanup(all);
    // Outside a function, no code could handle the step's failure.
    const { on_failure: _, ...fields } = stepFields(options);
    const step = {
      name,
      options,
      isCleanup,
      run: asStep(body) as Handler<unknown>,
      [STEP_FIELDS]: fields,
    };
    this.registry.steps.set(name, step);
    if (isCleanup) this.registry.cleanup.push(name);
    const invoke = (input: unknown, overrides?: object) => {
      if (activeTask()) return call(step, input, overrides);
      return runPlain(name, step.run, input, overrides);
    };
    return callable(invoke, step);
  }

  /**
   * Defines a durable function. After a wait or a crash its code may be replayed against the recorded
   * results, so it must make the same calls each time. Its input is a JSON object.
   */
  task<Input extends object | undefined, Output>(
    name: string,
    body: TaskBody<Input, Output>,
    options: TaskDefinitionOptions<Result<NoInfer<Output>>> = {},
  ): TaskFunction<Input, Output> {
    this.check("task", name, body);
    const task: TaskDefinition = {
      name,
      ...splitSchedule(options),
      body: options.acceptance === undefined ? body : withAcceptance(body, options.acceptance),
      registry: this.registry,
    };
    this.registry.tasks.set(name, task);
    const start = (input: object, overrides: TaskStartOptions = {}) => {
      checkOneInput(`${name}.start`, overrides);
      const parent = activeTask();
      if (parent) return this.client.task(startDetached(parent, task, input, overrides));
      const all = { waitForHandlers: true, ...task.options, ...overrides };
      return this.client.startFunction(name, input, all);
    };
    return callable(invokeTask.bind(undefined, task), { ...task, start });
  }

  /** Creates a worker for the definitions so far. By default it serves all their queues. */
  worker(options: WorkerOptions = {}): Worker {
    const { steps, tasks } = this.registry;
    const definitions = [...tasks.values(), ...steps.values()];
    if (definitions.length === 0) throw new Error("the app is empty; define a task or step first");
    const queues = definitions.map(({ options }) => options.queue ?? "default");
    const worker = new Worker({ ...this.#options, queues, ...options });
    for (const step of steps.values()) worker.handler(step);
    // The app's token is not sent to a server other than its own.
    const owner = options.url === undefined ? this.#options : undefined;
    for (const task of tasks.values()) worker.task(task, owner);
    return worker;
  }

  /** Runs a worker until SIGTERM or Ctrl-C. */
  async run(options: WorkerOptions = {}): Promise<void> {
    await this.worker(options).run();
  }

  private check(kind: "step" | "task", name: string, body: unknown): void {
    if (typeof body !== "function") {
      throw new TypeError(`expected app.${kind}(name, async (input) => …, options)`);
    }
    checkName(kind, name);
    if (BUILT_IN.has(name)) throw new TypeError(`"${name}" is built in; choose another name`);
    if (this.registry.steps.has(name) || this.registry.tasks.has(name)) {
      throw new TypeError(`"${name}" is already defined; each task and step needs its own name`);
    }
  }
}

function invokeTask(task: TaskDefinition, input: unknown, options = {}): Promise<unknown> {
  try {
    checkOneInput(task.name, options);
    const parent = callingTask(task.name);
    if (parent) return callChild(parent, task, input, options);
    const context = { id: `local-${randomUUID()}`, signal: new AbortController().signal };
    const output = task.body(copy(taskInput(task.name, input), "input"), context);
    return Promise.resolve(output).then((value) => copy(value, "output"));
  } catch (error) {
    return Promise.reject(error);
  }
}

/** Copies properties to a function. Assignment would fail for `name`. */
function callable<T>(invoke: (...args: never) => unknown, properties: object): T {
  return Object.defineProperties(invoke, Object.getOwnPropertyDescriptors(properties)) as T;
}
