// Runs a durable function in a unit test.

import { deepStrictEqual } from "node:assert";
import type { Conversation } from "../conversations/conversation.js";
import {
  type Arguments,
  functionPlan,
  type Result,
  type TaskDefinition,
} from "../functions/definitions.js";
import { fingerprint } from "../functions/identity.js";
import { checkOptions } from "../options.js";
import { activeDelegation, delegationOf, headersOf, nest } from "../tenancy.js";
import type { Schemas } from "../types.js";
import { refuseFakeImports } from "./fake-timers.js";
import type { Namespace } from "./namespace.js";
import { Run } from "./run.js";
import {
  checkApprovals,
  checkFakes,
  type Scenario,
  type TaskRun,
  type TurnRun,
  type TurnScenario,
} from "./scenario.js";
import { Script } from "./script.js";
import { TestTurn } from "./turns.js";
import { World } from "./world.js";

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
 * Runs a task on the real engine, in memory, and skips time whenever it waits. Rejects with the
 * task's own error, or with `TaskStuck` if the task would wait forever or for an operator.
 *
 * ```ts
 * const { output, calls } = await runTask(support, { ticket }, {
 *   fakes: { assess: () => 500 },
 *   approvals: { refund: ["approve", { reject: "too much" }] },
 *   signals: { paid: [after("2h", { cents: 500 })] },
 * });
 * ```
 *
 * See `Scenario` for all options. It needs the `standfast` command, which it finds as `localServer`
 * does. The timers of a task's own code follow the skipped time, even if the test has fake timers.
 */
export async function runTask<Input, Output>(
  task: TaskDefinition<Input, Output>,
  ...rest: Arguments<NoInfer<Input>, Scenario>
): Promise<TaskRun<Result<Output>>> {
  const [input, scenario = {}] = rest;
  return run(task, input, new World(scenario));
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
  const world = new World(scenario);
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
  const world = new World(scenario());
  const expected = await run(task, input, world);
  const { startedAt, values, calls } = world;
  for (let boundary = 1; boundary <= calls.boundaries; boundary++) {
    try {
      const crashing = new World(scenario(), startedAt, values, boundary);
      deepStrictEqual(comparable(await run(task, input, crashing)), comparable(expected));
      boundary = crashing.crashedAt ?? boundary;
    } catch (cause) {
      const place = `boundary ${boundary} of ${calls.boundaries}`;
      throw new Error(`${task.name} behaved differently after a crash at ${place}: ${cause}`, {
        cause,
      });
    }
  }
  return { ...expected, crashes: calls.boundaries };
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
  input: unknown,
  world: World,
): Promise<TaskRun<Output>> {
  const { scenario } = world;
  const { registry, conversation } = definitionOf(subject);
  checkOptions(scenario, conversation ? [...SCENARIO, "state", "key", "messages"] : SCENARIO);
  if (typeof scenario.cancel === "object") checkOptions(scenario.cancel, ["after", "mode"]);
  checkApprovals(scenario);
  checkFakes(scenario);
  const script = new Script(world);
  const running = new Run(world, registry, script);
  const isChecked = world.crashAt === Infinity;
  let result: TaskRun<unknown>;
  try {
    result = await execute(subject, input, world, running);
    const [unclean] = scenario.cancel === undefined ? [] : result.cleanupErrors;
    if (scenario.check !== false && "error" in result) throw result.error;
    if (scenario.check !== false && unclean) throw new Error(`the cleanup failed: ${unclean}`);
  } catch (cause) {
    if (isChecked && running.hasStopped) script.checkNames(registry, { cause });
    throw cause;
  }
  if (isChecked) {
    script.checkNames(registry);
    script.checkUnused(scenario.cancel === undefined || running.isCancelled ? [] : ["`cancel`"]);
  }
  return result as TaskRun<Output>;
}

async function execute(subject: Subject, input: unknown, world: World, running: Run) {
  const { scenario, namespace, timeline } = world;
  const headers = headersOf(nest(activeDelegation({}), delegationOf(scenario)));
  const sender = namespace.withHeaders(headers) as Namespace;
  const turn = "send" in subject ? new TestTurn(subject, scenario, sender) : undefined;
  const submit = async () => {
    const plan = functionPlan(definitionOf(subject), input, {});
    return (await sender.post<Schemas["Submitted"]>(["tasks"], { plan })).id;
  };
  refuseFakeImports();
  try {
    await namespace.open(world.startedAt);
    await turn?.prepare(namespace);
    await running.worker.announce();
    const result = await running.finish(await (turn?.start(input, timeline) ?? submit()));
    return { ...result, ...(await turn?.outcome()) };
  } finally {
    timeline.close();
    namespace.close();
    await running.worker.close();
  }
}
