// Surrounds the body of a step or task with its middleware, schemas and encoding.

import { Permanent } from "../errors.js";
import type { Handler } from "../handler.js";
import { checkDefaults } from "../values/defaults.js";
import { validate } from "../values/schema.js";
import { unpack } from "../values/unpack.js";
import { markNotSent } from "../worker/outcome.js";
import { withAcceptance } from "./acceptance.js";
import { activeTask, asStep } from "./context.js";
import type { AcceptanceOptions, Contract, Registry, TaskBody } from "./definitions.js";
import { inTask } from "./direct-calls.js";
import { type CallInfo, runMiddleware, runTaskMiddleware } from "./middleware.js";
import { checkOutput } from "./outputs.js";
import { parseTaskInput } from "./task-input.js";

/** Returns the handler that runs a step's body. */
export function stepHandler(
  contract: Contract,
  body: Handler,
  registry: Registry | undefined,
): Handler<unknown> {
  const { name, input: schema } = contract;
  return asStep(async (json, attempt) => {
    let hasStarted = false;
    try {
      const input = readInput(name, json);
      const run = async () => {
        const parsed = schema ? await validate(schema, input, `${name}.input`) : input;
        if (schema && attempt.approved) checkDefaults(`${name}.input`, schema, input, parsed);
        hasStarted = true;
        return checkOutput(contract, await body(parsed as never, attempt), attempt);
      };
      if (!registry?.middleware.length || !inTask()) return await run();
      const { task, step } = attempt;
      const state = { isReplaying: false, isAbandoned: false };
      const call: CallInfo = { kind: "step", name, task, step, input, attempt, ...state };
      return await runMiddleware(registry.middleware, call, run);
    } catch (error) {
      throw hasStarted ? error : markNotSent(error);
    }
  });
}

/** Returns the function that runs a task's body. */
export function taskBody(
  contract: Contract,
  body: TaskBody<never, unknown>,
  acceptance: AcceptanceOptions | undefined,
): TaskBody<unknown, unknown> {
  const { name } = contract;
  const validated: TaskBody<unknown, unknown> = async (input, context) => {
    const parsed = parseTaskInput(contract, input);
    const output = await body(
      (parsed instanceof Promise ? await parsed : parsed) as never,
      context,
    );
    return checkOutput(contract, output);
  };
  const accepted = acceptance === undefined ? validated : withAcceptance(validated, acceptance);
  return async (json, context) => {
    const scope = activeTask();
    const input = readInput(name, json);
    const run = async () => accepted(input, context);
    const hasMiddleware = scope && scope.execution.definition.registry.middleware.length > 0;
    return hasMiddleware ? runTaskMiddleware(scope, input, run) : run();
  };
}

function readInput(name: string, json: unknown): unknown {
  try {
    return unpack(json, `${name}.input`);
  } catch (error) {
    throw new Permanent(`invalid ${(error as Error).message}`);
  }
}
