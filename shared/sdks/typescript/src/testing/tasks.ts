// Runs a durable function in a unit test.

import { deepStrictEqual } from "node:assert";
import { copy } from "../codec.js";
import type { Conversation } from "../conversations/conversation.js";
import { TaskCancelled, TaskFailed } from "../errors.js";
import {
  type Arguments,
  type Result,
  type TaskDefinition,
  taskFields,
  taskInput,
} from "../functions/definitions.js";
import { fingerprint } from "../functions/identity.js";
import { checkOptions } from "../options.js";
import type { Schemas } from "../types.js";
import { durationMs } from "../values/duration.js";
import { unpack } from "../values/unpack.js";
import { blocked, NotSimulated, TaskStuck } from "./errors.js";
import type { TaskPlan } from "./options.js";
import {
  checkApprovals,
  type Scenario,
  type TaskRun,
  type TurnRun,
  type TurnScenario,
} from "./scenario.js";
import { Simulation } from "./simulation.js";
import { SimulatedTurn } from "./turns.js";
import { World } from "./world.js";

const CANCEL = "the test cancelled it";
const SCENARIO = [
  "fakes",
  "approvals",
  "signals",
  "inputs",
  "callbacks",
  "tenant",
  "user",
  "cancel",
  "now",
  "check",
];

/** The code under test. */
export type Subject = TaskDefinition | Conversation;

export function definitionOf(subject: Subject): TaskDefinition {
  const definition = "send" in subject ? subject.definition : subject;
  if (definition) return definition;
  throw new TypeError("expected the result of app.conversation(), which has the code to run");
}

/**
 * Runs a task in memory, skipping time whenever it waits. Options apply as on a server. Rejects with
 * the task's own error, with `TaskStuck` if the task would wait forever or for an operator, and with
 * `NotSimulated` if the outcome depends on something that needs `localServer`.
 *
 * ```ts
 * const { output, calls } = await runTask(support, { ticket }, {
 *   fakes: { assess: () => 500 },
 *   approvals: { refund: ["approve", { reject: "too much" }] },
 *   signals: { paid: [after("2h", { cents: 500 })] },
 * });
 * ```
 *
 * See `Scenario` for all options. Each task's workspace is a temporary directory.
 */
export async function runTask<Input, Output>(
  task: TaskDefinition<Input, Output>,
  ...rest: Arguments<NoInfer<Input>, Scenario>
): Promise<TaskRun<Result<Output>>> {
  const [input, scenario = {}] = rest;
  return run(task, input, new World(scenario, Number(scenario.now ?? Date.now())));
}

/**
 * Runs one turn of a conversation, like `runTask`. Pass the `state` of its result to the next.
 *
 * @example await runTurn(chat, "Hello", { state: [], messages: [after("5s", "Be brief")] })
 */
export async function runTurn<State, Message, Output>(
  conversation: Conversation<State, Message, Output>,
  message: NoInfer<Message>,
  scenario: TurnScenario<NoInfer<State>, NoInfer<Message>> = {},
): Promise<TurnRun<State, Message, Output>> {
  const world = new World(scenario, Number(scenario.now ?? Date.now()));
  return (await run(conversation, message, world)) as TurnRun<State, Message, Output>;
}

/** Crashes a turn at every boundary, and also compares the states that it saves. */
export function crashAtEveryBoundary<State, Message, Output>(
  conversation: Conversation<State, Message, Output>,
  message: NoInfer<Message>,
  scenario?: NoInfer<TurnScenario<State, Message> | (() => TurnScenario<State, Message>)>,
): Promise<TurnRun<State, Message, Output> & { crashes: number }>;
/**
 * Runs a task once, and then again for each boundary before and after a call, with a crash there.
 * Rejects if the result, the steps or their effects differ. Steps run once per run, so they must
 * return the same results each time; pass a function that returns the scenario to reset their state.
 */
export function crashAtEveryBoundary<Input, Output>(
  task: TaskDefinition<Input, Output>,
  ...rest: Arguments<NoInfer<Input>, Scenario | (() => Scenario)>
): Promise<TaskRun<Result<Output>> & { crashes: number }>;
export async function crashAtEveryBoundary(
  task: Subject,
  input?: unknown,
  given: Scenario | (() => Scenario) = {},
): Promise<TaskRun<unknown> & { crashes: number }> {
  const scenario = typeof given === "function" ? given : () => given;
  const first = scenario();
  const now = Number(first.now ?? Date.now());
  const world = new World(first, now);
  const expected = await run(task, input, world);
  for (let boundary = 1; boundary <= world.boundaries; boundary++) {
    try {
      const actual = await run(task, input, new World(scenario(), now, world.values, boundary));
      deepStrictEqual(comparable(actual), comparable(expected));
    } catch (cause) {
      const place = `boundary ${boundary} of ${world.boundaries}`;
      throw new Error(`${task.name} behaved differently after a crash at ${place}: ${cause}`, {
        cause,
      });
    }
  }
  return { ...expected, crashes: world.boundaries };
}

/** Ignores the order of calls, which may differ between parallel branches. */
function comparable(result: TaskRun<unknown> & { state?: unknown }): object {
  const { status, output, state, calls, effects, started } = result;
  const sorted = (items: object[]) =>
    items
      .map((item) => ({ item, key: fingerprint("", item) }))
      .sort((one, other) => one.key.localeCompare(other.key))
      .map(({ item }) => item);
  const steps = sorted(calls.map(({ name, input }) => ({ name, input })));
  return { status, output, state, steps, effects: sorted(effects), started: sorted(started) };
}

async function run<Output>(
  subject: Subject,
  given: unknown,
  world: World,
): Promise<TaskRun<Output>> {
  const { scenario, record, clock } = world;
  const definition = definitionOf(subject);
  const { conversation } = definition;
  checkOptions(scenario, conversation ? [...SCENARIO, "state", "key", "messages"] : SCENARIO);
  world.turn = conversation && new SimulatedTurn({ ...definition, conversation }, scenario);
  checkApprovals(scenario);
  const running = runChain(subject, conversation ? { message: given } : given, world).then(
    (last) => {
      const { status = "blocked", output, function: code } = last;
      const failure = failureOf(last);
      const [unclean] = scenario.cancel === undefined ? [] : record.cleanupErrors;
      if (scenario.check !== false) {
        if (failure) throw failure.error;
        if (unclean) throw new Error(`the cleanup failed: ${unclean}`);
      }
      const elapsedMs = clock.now - world.startedAt;
      const { journal } = code;
      return {
        ...record,
        ...failure,
        ...world.turn?.outcome(status, record.effects.length + record.started.length > 0),
        status,
        output: unpack<Output>(output, "output"),
        elapsedMs,
        published: last.published.values,
        labels: last.published.labels,
        journal,
      };
    },
  );
  const result = await running.catch((cause) => {
    if (!(cause instanceof NotSimulated)) world.checkNames(definition.registry, { cause });
    throw cause;
  });
  world.checkNames(definition.registry);
  if (!world.crashAt) world.checkUnused();
  return result;
}

/** Runs a task and its continuations, and returns the last of them. */
async function runChain(subject: Subject, given: unknown, world: World): Promise<Simulation> {
  const { clock, tasks } = world;
  const definition = definitionOf(subject);
  const { name, options } = definition;
  const fields = "send" in subject ? subject.fields : taskFields(options);
  let number = 1;
  const continueAfter = (ended: Simulation) => {
    const next = ended.successor(`test${++number}`);
    last = next ?? last;
    next?.begin();
  };
  const plan = copy<TaskPlan>({ function: name, ...fields }, "options");
  const input = copy(taskInput(name, given), "input");
  let last = new Simulation(world, "test1", definition, plan, input, continueAfter);
  const { cancel } = world.scenario;
  const { after, mode = "halt" } = typeof cancel === "object" ? cancel : { after: cancel };
  if (mode !== "halt" && mode !== "undo") throw new NotSimulated(`cancelling in the mode ${mode}`);
  clock.after(durationMs(after), () => last.stop("cancelled", CANCEL, mode === "undo"));
  try {
    last.begin();
    if (!(await clock.runUntil(() => tasks.size === 0 || last.status === "blocked"))) {
      throw new TaskStuck(
        `the task would wait forever for ${[...tasks].flatMap((it) => it.waits).join(", ")}; ` +
          "add a response to the scenario's `approvals`, `signals`, `callbacks` or `inputs`",
      );
    }
  } finally {
    clock.close();
    for (const task of tasks) task.close();
  }
  if (cancel !== undefined && last.reason !== CANCEL) world.missed.push("`cancel`");
  return last;
}

function failureOf(last: Simulation): { error: unknown } | undefined {
  const { id: task, status = "blocked", reason: message } = last;
  if (status === "completed" || message === CANCEL) return undefined;
  if (status !== "blocked") {
    const result = { task, state: status, status, error: { message } } as Schemas["TaskResult"];
    return { error: new (status === "failed" ? TaskFailed : TaskCancelled)(result) };
  }
  if (last.function.exception) return last.function.exception;
  throw blocked(message);
}
