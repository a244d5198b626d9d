// Runs a durable function in a unit test.

import { deepStrictEqual } from "node:assert";
import { copy } from "../codec.js";
import {
  type Arguments,
  type Result,
  type TaskDefinition,
  taskInput,
} from "../functions/definitions.js";
import { fingerprint } from "../functions/identity.js";
import { continuationOf } from "../functions/protocol.js";
import { checkOptions } from "../plan.js";
import { MemoryTask } from "./memory-task.js";
import { checkApprovals, type Scenario, type TaskRun } from "./scenario.js";
import { World } from "./world.js";

/**
 * Runs a task against an in-memory journal, skipping time whenever it waits. Steps are retried without
 * delay. Rejects with the task's own error, or if the task would wait forever or for an operator.
 */
export async function runTask<Input, Output>(
  task: TaskDefinition<Input, Output>,
  ...rest: Arguments<NoInfer<Input>, Scenario>
): Promise<TaskRun<Result<Output>>> {
  const [input, scenario = {}] = rest;
  return run(task, input, new World(scenario, Number(scenario.now ?? Date.now())));
}

/**
 * Runs a task once, and then again for each boundary before and after a call, with a crash there.
 * Rejects if the result, the steps or their effects differ. Steps run once per run, so they must
 * return the same results each time; pass a function that returns the scenario to reset their state.
 */
export async function crashAtEveryBoundary<Input, Output>(
  task: TaskDefinition<Input, Output>,
  ...rest: Arguments<NoInfer<Input>, Scenario | (() => Scenario)>
): Promise<TaskRun<Result<Output>> & { crashes: number }> {
  const [input, given = {}] = rest;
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
function comparable({ output, calls, effects, started }: TaskRun<unknown>): object {
  const sorted = (items: object[]) =>
    items
      .map((item) => ({ item, key: fingerprint("", item) }))
      .sort((one, other) => one.key.localeCompare(other.key))
      .map(({ item }) => item);
  const steps = sorted(calls.map(({ name, input }) => ({ name, input })));
  return { output, steps, effects: sorted(effects), started: sorted(started) };
}

async function run<Output>(
  definition: TaskDefinition<never, Output>,
  given: unknown,
  world: World,
): Promise<TaskRun<Result<Output>>> {
  checkOptions(world.scenario, ["fakes", "approvals", "signals", "inputs", "now"]);
  checkApprovals(world.scenario);
  const running = runToEnd(definition, given, world).finally(() => world.close());
  const record = await running.catch((cause) => {
    world.checkNames(definition.registry, { cause });
    throw cause;
  });
  world.checkNames(definition.registry);
  return record;
}

async function runToEnd<Output>(
  definition: TaskDefinition<never, Output>,
  given: unknown,
  world: World,
): Promise<TaskRun<Result<Output>>> {
  let input = copy(taskInput(definition.name, given), "input");
  for (let number = 1; ; number++) {
    const task = new MemoryTask(world, definition, `test${number}`, input, true);
    for (await task.advance(); !task.ending; await task.advance()) skipTime(task, world);
    if ("error" in task.ending) throw task.ending.error;
    const output = copy<Result<Output>>(task.ending.output, "output");
    if (!continuationOf(output)) return { ...world.record, output, journal: task.journal };
    input = world.record.started.pop()?.input;
  }
}

function skipTime({ waits }: MemoryTask, world: World): void {
  const dueAt = Math.min(...waits.map((wait) => wait.dueAt));
  if (dueAt === Infinity) {
    throw new Error(
      `the task would wait forever for ${waits.map(({ id }) => id).join(", ")}; ` +
        "add a response to the scenario's `approvals`, `signals` or `inputs`",
    );
  }
  world.record.elapsedMs += dueAt - world.now;
}
