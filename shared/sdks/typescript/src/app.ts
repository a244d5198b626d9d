// Defines durable functions and their steps.

import { randomUUID } from "node:crypto";
import { CLIENT_OPTIONS, Client, type ClientOptions } from "./client/client.js";
import type { Key } from "./client/messages.js";
import { copy } from "./codec.js";
import { Conversation } from "./conversations/conversation.js";
import {
  type AnyConversationOptions,
  type ConversationBody,
  type ConversationOptions,
  defineConversation,
  type StateOption,
} from "./conversations/definition.js";
import { Permanent } from "./errors.js";
import { stepHandler, taskBody } from "./functions/bodies.js";
import { callChild, startDetached } from "./functions/children.js";
import { activeTask, callingTask } from "./functions/context.js";
import {
  checkOneInput,
  type InlineOptions,
  type OutputOption,
  type Registry,
  type Result,
  type Returns,
  type SensitiveOption,
  type StepDefinitionOptions,
  type StepFunction,
  type Stored,
  splitCleanup,
  splitContract,
  splitSchedule,
  stepFields,
  type TaskBody,
  type TaskDefinition,
  type TaskDefinitionOptions,
  type TaskFunction,
  type TaskStartOptions,
  taskInput,
  type ValueOptions,
} from "./functions/definitions.js";
import { checkOrigin, inTask, LOCAL_TASK, runBody } from "./functions/direct-calls.js";
import type { Middleware } from "./functions/middleware.js";
import { BUILT_IN } from "./functions/operations.js";
import { unrecorded } from "./functions/own-data/ownership.js";
import { call, callMethod, refuseNested, runDirectly, runPlain } from "./functions/steps.js";
import type { Handler } from "./handler.js";
import { checkOptions } from "./options.js";
import { STEP_FIELDS } from "./plan.js";
import type { Schema, SchemaInput, SchemaOutput } from "./values/schema.js";
import { checkSensitive } from "./values/sensitive.js";
import { unpack } from "./values/unpack.js";
import { checkName } from "./worker/attempt.js";
import { Sources } from "./worker/build.js";
import { type ServeOptions, WORKER_OPTIONS, Worker, type WorkerOptions } from "./worker/worker.js";

type AsyncMethod = (...values: never[]) => Promise<unknown>;

/** Works as a standard decorator, with `experimentalDecorators`, and as a plain function. */
export interface MethodDecorator {
  <Method extends AsyncMethod>(method: Method, context?: ClassMethodDecoratorContext): Method;
  <Method extends AsyncMethod>(
    target: object,
    key: string | symbol,
    descriptor: TypedPropertyDescriptor<Method>,
  ): TypedPropertyDescriptor<Method>;
}

type AnyValueOptions = ValueOptions<Schema | undefined, OutputOption>;

export interface AppOptions extends ClientOptions, Pick<WorkerOptions, "build"> {
  /**
   * The app's name, such as `billing`. It owns the names of its tasks, steps and schedules, so the
   * server refuses another app's worker that has one of them on the same queue.
   */
  name?: string | undefined;
  /** The queue of its tasks. The default is the app's name, or else `default`. */
  queue?: string | undefined;
}

/**
 * A set of tasks and steps. Connects on first use.
 *
 * Give each app a `name`. Apps without one count as a single app.
 *
 * Several copies of this version of the package in one process share their tasks, and `instanceof`
 * recognizes the errors of each.
 */
export class App {
  readonly client: Client;

  // Truly private, so that logging an app does not reveal its token.
  readonly #options: AppOptions;
  private readonly sources = new Sources();
  private readonly registry: Registry;
  private readonly names = new Set<string>();

  constructor(options: AppOptions = {}) {
    checkOptions(options, ["name", "queue", "build", ...CLIENT_OPTIONS]);
    const { name, queue = name, build: _, ...connection } = options;
    if (name !== undefined) checkName("app", name);
    if (queue !== undefined) checkName("queue", queue);
    unrecorded(this);
    this.#options = { ...options };
    this.client = new Client(connection);
    this.registry = { queue, steps: new Map(), tasks: new Map(), cleanup: [], middleware: [] };
  }

  /** Defines a step whose input has a schema. */
  step<In extends Schema, Output extends Returns<Out>, Out extends OutputOption = undefined>(
    name: string,
    body: Handler<SchemaOutput<In>, Output>,
    options: StepDefinitionOptions<Result<NoInfer<Stored<Output, Out>>>> &
      ValueOptions<In, Out> &
      SensitiveOption<SchemaInput<In> | Result<Stored<Output, Out>>> & { input: In },
  ): StepFunction<SchemaInput<In>, Stored<Output, Out>>;
  /**
   * Defines a step: a unit of work that is retried on failure, and whose result is recorded.
   *
   * The body receives the input and the `Attempt`. See `StepDefinitionOptions` and `ValueOptions`.
   *
   * ```ts
   * const refund = app.step("refund", (input: { cents: number }) => bank.refund(input), {
   *   effect: "irreversible",
   *   approval: true,
   * });
   * ```
   */
  step<Input, Output extends Returns<Out>, Out extends OutputOption = undefined>(
    name: string,
    body: Handler<Input, Output>,
    options?: StepDefinitionOptions<Result<NoInfer<Stored<Output, Out>>>> &
      ValueOptions<undefined, Out> &
      SensitiveOption<Input | Result<Stored<Output, Out>>>,
  ): StepFunction<Input, Stored<Output, Out>>;
  step(name: string, body: Handler, all: StepDefinitionOptions & AnyValueOptions = {}): unknown {
    checkBody("step", body);
    checkSensitive(all.sensitive, body);
    const { contract, rest } = splitContract(name, all);
    const { options, isCleanup } = splitCleanup(rest);
    // Outside a function, no code could handle the step's failure.
    const { on_failure: _, ...fields } = stepFields(options);
    const { registry } = this;
    const isNested = inTask();
    if (isNested) refuseNested(name, options);
    this.reserve("step", name);
    this.sources.add(body, this.step);
    const handlerFor = (code: Handler) => stepHandler(contract, code, registry);
    const step = {
      name,
      options,
      isCleanup,
      contract: { ...contract, body },
      run: handlerFor(body),
      registry,
      isNested,
      handlerFor,
      [STEP_FIELDS]: { ...fields, queue: options.queue ?? registry.queue },
    };
    this.registry.steps.set(name, step);
    if (isCleanup) this.registry.cleanup.push(name);
    const invoke = (input: unknown, overrides?: object) =>
      activeTask()
        ? call(step, input, overrides)
        : runDirectly(step, step.run, input, `${name}.function(…)`, overrides);
    const plain = (input: unknown) => runBody(name, () => runPlain(name, step.run, input));
    return callable(invoke, { ...step, function: plain });
  }

  /**
   * Returns a decorator that makes a method a step. It runs on the instance that the task calls it
   * on. If the task has created that instance, a replay restores the method's changes to it. Its
   * arguments and result keep their types.
   *
   * The instance exists only in the task's process, so a method cannot have `approval`, `queue`,
   * `concurrency`, `rate` or `cleanup`. Without decorators, write
   * `Shop.prototype.refund = app.method("refund")(Shop.prototype.refund)`.
   *
   * For example: `@app.method("refund", { effect: "irreversible" }) async refund(order: string) { … }`.
   */
  method(name: string, options: InlineOptions = {}): MethodDecorator {
    const remote = ["queue", "concurrency", "rate", "cleanup"].find((option) => option in options);
    if (remote) {
      throw new TypeError(
        `a method runs in its task's process and cannot have \`${remote}\`; use app.step()`,
      );
    }
    stepFields(options);
    const { registry } = this;
    const wrap = (method: unknown) => {
      if (typeof method !== "function")
        throw new TypeError("app.method(): expected an async method");
      checkSensitive(options.sensitive, method as AsyncMethod);
      this.reserve("step", name);
      function step(this: unknown, ...values: unknown[]) {
        return callMethod({ name, options }, method as () => unknown, this, values, registry);
      }
      return Object.assign(step, { function: method });
    };
    const decorate = (method: unknown, _?: unknown, descriptor?: PropertyDescriptor) =>
      descriptor ? { ...descriptor, value: wrap(descriptor.value) } : wrap(method);
    return decorate as MethodDecorator;
  }

  /** Defines a durable function whose input has a schema. */
  task<
    In extends Schema<object | undefined, unknown>,
    Output extends Returns<Out>,
    Out extends OutputOption = undefined,
  >(
    name: string,
    body: TaskBody<SchemaOutput<In>, Output>,
    options: TaskDefinitionOptions<Result<NoInfer<Stored<Output, Out>>>> &
      ValueOptions<In, Out> &
      SensitiveOption<SchemaInput<In> | Result<Stored<Output, Out>>> & { input: In },
  ): TaskFunction<SchemaInput<In>, Stored<Output, Out>>;
  /**
   * Defines a durable function. After a wait or a crash its code may be replayed against the recorded
   * results, so it must make the same calls each time. Its input is a JSON object.
   *
   * Put I/O in steps. See `TaskFunction` for the rules on concurrency and timeouts, and
   * `TaskDefinitionOptions` and `ValueOptions` for the options.
   *
   * ```ts
   * const support = app.task("support", async ({ ticket }: { ticket: string }) => {
   *   return refund({ cents: await assess({ ticket }) });
   * });
   * ```
   */
  task<
    Input extends object | undefined,
    Output extends Returns<Out>,
    Out extends OutputOption = undefined,
  >(
    name: string,
    body: TaskBody<Input, Output>,
    options?: TaskDefinitionOptions<Result<NoInfer<Stored<Output, Out>>>> &
      ValueOptions<undefined, Out> &
      SensitiveOption<Input | Result<Stored<Output, Out>>>,
  ): TaskFunction<Input, Stored<Output, Out>>;
  task(
    name: string,
    body: TaskBody<never, unknown>,
    all: TaskDefinitionOptions & AnyValueOptions = {},
  ): unknown {
    checkBody("task", body);
    checkSensitive(all.sensitive, body);
    const { contract, rest } = splitContract(name, all);
    const task: TaskDefinition = {
      name,
      ...splitSchedule(rest, this.registry),
      contract: { ...contract, body },
      body: taskBody(contract, body, rest.acceptance),
      registry: this.registry,
    };
    this.reserve("task", name);
    this.sources.add(body, this.task);
    this.registry.tasks.set(name, task);
    const start = (input: object, overrides: TaskStartOptions = {}) => {
      checkOneInput(`${name}.start`, overrides);
      const parent = activeTask();
      if (parent) return this.client.task(startDetached(parent, task, input, overrides));
      return this.client.startFunction<unknown>(task, input, overrides);
    };
    const startOrSignal = (key: Key, signal: string, payload?: unknown, options?: object) =>
      this.client.startOrSignal<unknown>(task, key, signal, payload, options);
    const plain = (input: unknown) => runBody(name, () => runTaskBody(task, input));
    return callable(invokeTask.bind(undefined, task), {
      ...task,
      start,
      startOrSignal,
      function: plain,
    });
  }

  /** Defines a conversation whose messages have a schema. */
  conversation<
    In extends Schema,
    Output extends Returns<Out>,
    State extends object = unknown[],
    Out extends OutputOption = undefined,
  >(
    name: string,
    body: ConversationBody<State, SchemaOutput<In>, Output>,
    options: ConversationOptions<State, Result<NoInfer<Stored<Output, Out>>>> &
      StateOption<NoInfer<State>> &
      SensitiveOption<{ message: SchemaInput<In> } | State | Result<Stored<Output, Out>>> & {
        message: In;
        output?: Out;
      },
  ): Conversation<State, SchemaInput<In>, Result<Stored<Output, Out>>>;
  /**
   * Defines a conversation: a task that runs once for each message of a key, one turn at a time. It
   * changes its state in place, which is saved when it returns or is stopped.
   *
   * The state can hold plain data and built-in types such as `Date` and `Map`. Assigning to the
   * parameter changes only that variable, as in any function, so it is not saved. The option
   * `message` is a `Schema`, which `send` checks too. See `ConversationOptions` for the others.
   *
   * ```ts
   * const chat = app.conversation("chat", async (history: string[], message: string) => {
   *   history.push(message);
   *   return think({ history });
   * });
   * ```
   */
  conversation<
    Message,
    Output extends Returns<Out>,
    State extends object = unknown[],
    Out extends OutputOption = undefined,
  >(
    name: string,
    body: ConversationBody<State, Message, Output>,
    options: ConversationOptions<State, Result<NoInfer<Stored<Output, Out>>>> &
      StateOption<NoInfer<State>> &
      SensitiveOption<{ message: Message } | State | Result<Stored<Output, Out>>> & {
        message?: undefined;
        output?: Out;
      },
  ): Conversation<State, Message, Result<Stored<Output, Out>>>;
  /** Defines a conversation whose state starts as an empty array. */
  conversation<Item, Message, Output>(
    name: string,
    body: ConversationBody<Item[], Message, Output>,
  ): Conversation<Item[], Message, Result<Output>>;
  conversation(
    name: string,
    body: ConversationBody<never, never, unknown>,
    options: AnyConversationOptions = {},
  ): unknown {
    const definition = defineConversation(name, body, options, this.registry);
    this.reserve("task", name);
    this.sources.add(body, this.conversation);
    this.registry.tasks.set(name, definition);
    return new Conversation(() => this.client.connection, name, definition);
  }

  /**
   * Adds a function around every step and task that a worker runs. The first is the outermost.
   *
   * @example app.middleware((call, next) => (call.kind === "step" ? db.transaction(next) : next()));
   */
  middleware(middleware: Middleware): this {
    if (typeof middleware !== "function") {
      throw new TypeError("expected app.middleware(async (call, next) => { await next(); })");
    }
    this.registry.middleware.push(middleware);
    return this;
  }

  /** Creates a worker for the definitions so far. By default it serves all their queues. */
  worker(options: WorkerOptions = {}): Worker {
    checkOptions(options, WORKER_OPTIONS);
    const { steps, tasks, queue = "default" } = this.registry;
    const { name, url, token, build } = this.#options;
    const definitions = [...tasks.values(), ...steps.values()];
    if (definitions.length === 0) throw new Error("the app is empty; define a task or step first");
    const queues = definitions.map(({ options }) => options.queue ?? queue);
    const worker = new Worker({ url, token, build, queues, ...options });
    worker.belongTo(name);
    for (const step of steps.values()) worker.handler(step);
    // The app's token is not sent to a server other than its own.
    const owner = options.url === undefined ? this.#options : undefined;
    for (const task of tasks.values()) worker.task(task, owner);
    worker.sources.replaceWith(this.sources);
    return worker;
  }

  /** Runs a worker until SIGTERM or Ctrl-C. */
  async run(options: WorkerOptions = {}): Promise<void> {
    await this.worker(options).run();
  }

  /**
   * Runs a worker inside a host such as a web server, until `signal` is aborted. Process signals and
   * uncaught errors are left to the host.
   */
  async serve({ signal, ...options }: WorkerOptions & ServeOptions = {}): Promise<void> {
    checkOptions(options, [...WORKER_OPTIONS, "signal"]);
    await this.worker(options).serve({ signal });
  }

  private reserve(kind: "step" | "task", name: string): void {
    checkName(kind, name);
    if (BUILT_IN.has(name)) throw new TypeError(`"${name}" is built in; choose another name`);
    if (this.names.has(name)) {
      throw new TypeError(
        `"${name}" is already defined; each task and step needs its own name. For a step that ` +
          "belongs to the instances of a class, use app.method()",
      );
    }
    this.names.add(name);
  }
}

function checkBody(kind: "step" | "task", body: unknown): void {
  if (typeof body === "function") return;
  throw new TypeError(`expected app.${kind}(name, async (input) => …, options)`);
}

function invokeTask(task: TaskDefinition, input: unknown, options = {}): Promise<unknown> {
  try {
    checkOneInput(task.name, options);
    const parent = callingTask(task.name);
    if (parent) return callChild(parent, task, input, options);
    checkOrigin(task.name);
    throw new Permanent(
      `${task.name} is a task, so calling it outside one would skip its approvals, limits and ` +
        `record. Start it with ${task.name}.start(…). In a test, ${task.name}.function(…) runs ` +
        "its code alone",
    );
  } catch (error) {
    return Promise.reject(error);
  }
}

async function runTaskBody(task: TaskDefinition, input: unknown): Promise<unknown> {
  const context = { id: LOCAL_TASK + randomUUID(), signal: new AbortController().signal };
  const output = await task.body(copy<never>(taskInput(task.name, input), "input"), context);
  return unpack(copy(output, "output"), "output");
}

/** Copies properties to a function. Assignment would fail for `name`. */
function callable<T>(invoke: (...args: never) => unknown, properties: object): T {
  return Object.defineProperties(
    unrecorded(invoke),
    Object.getOwnPropertyDescriptors(properties),
  ) as T;
}
