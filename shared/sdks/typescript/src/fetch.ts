// Meters the requests of the OpenAI and Anthropic clients, and runs them as steps.

import { Permanent } from "./errors.js";
import { isAuthentication, isFree } from "./fetch/endpoints.js";
import { sendInStep } from "./fetch/in-step.js";
import { type ModelStepOptions, ModelSteps, STEP_OPTIONS } from "./fetch/model-steps.js";
import { ModelRequest, Outgoing, type Prices } from "./fetch/request.js";
import { failedResponse } from "./fetch/responses.js";
import { activeAttempt, activeTask, misuse, type TaskScope } from "./functions/context.js";
import { LOCAL_TASK, lostContext } from "./functions/direct-calls.js";
import { unrecorded } from "./functions/own-data/ownership.js";
import { isLimited, isMetered } from "./models/budget.js";
import { refuseModelApproval } from "./models/failures.js";
import { checkFees, type Fees } from "./models/fees.js";
import { pricingOf } from "./models/prices.js";
import { checkOptions } from "./options.js";
import type { Attempt } from "./worker/attempt.js";
import { followHandlers, handlerAttempt } from "./worker/handler-context.js";

export { App } from "./app.js";
export type { Fees } from "./models/fees.js";
export type { Price } from "./models/prices.js";

export interface FetchOptions extends ModelStepOptions {
  /**
   * Replaces the price in `@pydantic/genai-prices`: dollars per million tokens, the name of another
   * listed model, such as `openai/gpt-4o`, or a function that returns either for a model's name.
   */
  price?: Prices;
  /** Dollars per call of each paid tool that the provider runs, other than searches. */
  fees?: Fees;
  /** Sends the requests. The default is the global `fetch`. */
  fetch?: typeof fetch;
}

// On import, because a handler may create its client after it has started.
followHandlers();

/**
 * Returns a `fetch` for a model client. Inside a task, each request is a step. Inside a step, its
 * cost and deltas belong to that step. Elsewhere the request is unchanged.
 *
 * @example new OpenAI({ fetch: durableFetch() })
 */
export function durableFetch(options: FetchOptions = {}): typeof fetch {
  refuseModelApproval(options);
  checkOptions(options, ["price", "fees", "fetch", ...STEP_OPTIONS]);
  const { price, fees = {}, fetch: send = globalThis.fetch, ...stepOptions } = options;
  // An invalid price throws here, rather than at the first request.
  if (typeof price !== "function") pricingOf({ provider: "", modelId: "" }, price);
  checkFees(fees);
  const steps = new ModelSteps(stepOptions);

  async function inTask(task: TaskScope, outgoing: Outgoing): Promise<Response> {
    // The client's timeout must not run while the step waits for budget or an operator.
    const timeoutMs = outgoing.isFromClient ? task.execution.timers.takeLatest() : undefined;
    const request =
      (await ModelRequest.read(outgoing, price, fees)) ??
      (await ModelRequest.readResource(outgoing));
    if (request) return steps.call(task, request, timeoutMs);
    const error = new Permanent(
      `${outgoing.label} cannot be recorded, so every replay of the task would send it again; ` +
        "move it into a step",
    );
    task.execution.fail(error);
    return failedResponse(outgoing, error);
  }

  async function inStep(attempt: Attempt, outgoing: Outgoing): Promise<Response> {
    const request = await ModelRequest.read(outgoing, price, fees);
    if (request) return sendInStep(attempt, request);
    if (!isLimited(attempt) || isFree(outgoing.method, outgoing.url)) return outgoing.send();
    const error = misuse(
      `the task has a budget, but the cost of ${outgoing.label} is unknown; send it with a ` +
        "client without durableFetch(), and record its cost with attempt.addCost()",
    );
    return failedResponse(outgoing, error);
  }

  return unrecorded(async (input, init) => {
    const [task, attempt] = [activeTask(), attemptToCharge()];
    const refusal = lostContext("a client with durableFetch()");
    if (!task && !attempt && !refusal) return send(input, init);
    const outgoing = new Outgoing(send, input, init);
    // The clients fetch a `data:` URL to detect features.
    if (outgoing.url.protocol === "data:" || isAuthentication(outgoing.url)) return outgoing.send();
    if (refusal) return failedResponse(outgoing, refusal);
    return task ? inTask(task, outgoing) : inStep(attempt as Attempt, outgoing);
  });
}

function attemptToCharge(): Attempt | undefined {
  // A step that a handler calls as a plain function spends the handler's budget.
  const attempts = [activeAttempt(), handlerAttempt()];
  const attempt = attempts.find((it) => it && !it.task.startsWith(LOCAL_TASK));
  return attempt && !isMetered(attempt) ? attempt : undefined;
}
