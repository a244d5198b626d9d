// Runs a handler in a unit test.

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { copy, type Decoded } from "../codec.js";
import type { Result, StepFunction } from "../functions/definitions.js";
import type { Handler, HandlerDefinition } from "../handler.js";
import { checkOptions } from "../options.js";
import { STEP_FIELDS } from "../plan.js";
import { packExact } from "../values/pack.js";
import { unpack } from "../values/unpack.js";
import { Attempt } from "../worker/attempt.js";
import { withHandlerContext } from "../worker/handler-context.js";
import type { TestOptions, TestRun } from "../worker/memory-backend.js";
import { LeasedBackend } from "./leased-backend.js";

const TEST_OPTIONS = [
  "attempt",
  "round",
  "failure",
  "lastProgress",
  "signal",
  "inputArtifacts",
  "receipts",
  "requests",
  "limits",
  "data",
  "workspace",
];

/**
 * Runs one attempt of a handler. Rejects with the handler's own error, or an `EncodingError`.
 * `limits`, `data` and repeated effects need the `standfast` command, like `runTask`.
 */
export function runHandler<Input, Output>(
  step: StepFunction<Input, Output>,
  input?: Input,
  options?: TestOptions,
): Promise<TestRun<Result<Output>>>;
/** The result of a handler that is no step is plain JSON. */
export function runHandler<Input, Output>(
  handler: HandlerDefinition<Input, Output> | (Handler<Input, Output> & { run?: never }),
  input?: Input,
  options?: TestOptions,
): Promise<TestRun<Decoded<Awaited<Output>>>>;
export async function runHandler(
  handler: HandlerDefinition | (Handler & { run?: never }),
  input?: unknown,
  options: TestOptions = {},
): Promise<TestRun<unknown>> {
  checkOptions(options, TEST_OPTIONS);
  const run = withHandlerContext(handler.run ?? handler);
  let temporary: string | undefined;
  const backend = new LeasedBackend({
    ...options,
    get workspace() {
      if (options.workspace !== undefined) return resolve(options.workspace);
      temporary ??= mkdtempSync(join(tmpdir(), "standfast-"));
      return temporary;
    },
  });
  let output: unknown;
  try {
    const given = input === undefined ? {} : input;
    const sent = STEP_FIELDS in handler ? packExact(given, "input") : given;
    output = await run(copy(sent, "input"), new Attempt(backend));
  } finally {
    backend.close();
    if (temporary) rmSync(temporary, { recursive: true, force: true });
  }
  const { result, steps, checkpoint, costs, effectCalls } = backend.additions;
  // Without a server's latency, an effect can finish in time although nothing awaits it.
  const lost = effectCalls.find((call) => call.isLost || !call.promise.isObserved);
  if (lost) throw lost.notAwaited();
  return {
    ...backend.recorded,
    output: unpack(copy(output, "output"), "output"),
    result: result && copy(result, "result"),
    addedSteps: copy(steps, "steps"),
    checkpoint: checkpoint && copy<string>(checkpoint, "checkpoint"),
    cost: costs.total(),
  };
}
