// Puts a task's result before a check and a reviewer, by ordinary calls that replay like others.

import { decode, Snapshot } from "../codec.js";
import { type Feedback, NotAccepted, Permanent, Rejected } from "../errors.js";
import { checkOptions } from "../options.js";
import { type CallSpec, outputOf } from "./call.js";
import { activeTask, requireTask, type TaskScope } from "./context.js";
import { type AcceptanceOptions, stepFields, type TaskBody } from "./definitions.js";
import type { Execution } from "./execution.js";
import { fingerprint } from "./identity.js";
import { checkOutput } from "./outputs.js";
import type { JournalEntry } from "./protocol.js";
import { stepSpec } from "./steps.js";

/** The default for `rounds`. */
const ROUNDS = 3;
/** The name of the call that waits for the reviewer. */
const REVIEW_STEP = "accept";

/** The validated `acceptance` option, with the step of the review. */
interface Acceptance {
  check: AcceptanceOptions["check"];
  review: { uses: string } | undefined;
  rounds: number;
}

const running = new WeakMap<Execution, Proposals>();

/**
 * Submits a result to the task's `acceptance`. Returns feedback, or `null` if it is accepted. Throws
 * `NotAccepted` if the last round ends with a rejection.
 */
export async function propose(result: unknown): Promise<Feedback | null> {
  const scope = requireTask("propose");
  const proposals = running.get(scope.execution);
  if (!proposals)
    throw new Permanent("propose() needs a task with the option acceptance: { check }");
  const { contract } = scope.execution.definition;
  const checked = contract ? checkOutput(contract, result) : result;
  const stored = contract?.output ? await checked : checked;
  return proposals.propose(scope, new Snapshot(stored, "result"));
}

/** Returns a body that completes a running task only with an accepted result. */
export function withAcceptance<Input>(
  body: TaskBody<Input, unknown>,
  options: AcceptanceOptions,
): TaskBody<Input, unknown> {
  const acceptance = validate(options);
  return async (input, context) => {
    const scope = activeTask();
    if (!scope) return body(input, context);
    const proposals = new Proposals(acceptance);
    running.set(scope.execution, proposals);
    const output = new Snapshot(await body(input, context), "output");
    await proposals.require(scope, output);
    return decode(output.json);
  };
}

function validate(options: AcceptanceOptions): Acceptance {
  checkOptions(options, ["check", "review", "rounds"]);
  const { check, review = false, rounds = ROUNDS } = options;
  if (check !== undefined && typeof check?.run !== "function") {
    throw new TypeError("acceptance.check: expected the result of app.step()");
  }
  if (typeof review !== "boolean" && (typeof review !== "object" || Array.isArray(review))) {
    throw new TypeError("acceptance.review: expected true or options such as { by: […] }");
  }
  if (!Number.isSafeInteger(rounds) || rounds < 1) {
    throw new RangeError("acceptance.rounds: expected an integer of at least 1");
  }
  if (!check && !review) throw new TypeError("acceptance: expected a `check`, a `review` or both");
  const approval = { says: "Accept this result?", ...(typeof review === "object" && review) };
  const cost = { estimate: { usd: 0 } };
  return {
    check,
    review: review
      ? { uses: REVIEW_STEP, ...stepFields({ approval, effect: "none", cost }) }
      : undefined,
    rounds,
  };
}

/** The proposals of one run of a function's code. */
class Proposals {
  private feedback: Feedback | undefined;
  /** The fingerprint of the last proposal, if it was accepted. */
  private accepted: string | undefined;
  /** Whether `keep` or a fork may have carried the last check over from another result. */
  private isCheckKept = false;

  constructor(private readonly acceptance: Acceptance) {}

  async propose(scope: TaskScope, result: Snapshot): Promise<Feedback | null> {
    this.requireRound();
    const feedback = (await this.check(scope, result)) ?? (await this.review(scope, result));
    this.accepted = feedback ? undefined : identify(result);
    if (feedback) this.requireRound();
    return feedback;
  }

  /** Throws unless a result that the code has returned is accepted. */
  async require(scope: TaskScope, result: Snapshot): Promise<void> {
    let feedback = this.accepted === identify(result) ? null : await this.propose(scope, result);
    while (!feedback && this.isCheckKept) feedback = await this.check(scope, result);
    if (!feedback) return;
    throw new NotAccepted(
      "the task returned a result that was not accepted; to revise a result, call propose() " +
        `before returning it. Feedback from ${feedback.step}: ${feedback.message}`,
      feedback,
    );
  }

  private requireRound(): void {
    const last = this.feedback;
    if (!last || last.round < this.acceptance.rounds) return;
    const rounds = last.round === 1 ? "1 round" : `${last.round} rounds`;
    throw new NotAccepted(
      `the result was not accepted in ${rounds}; rewind to a call, or raise ` +
        `\`acceptance.rounds\` and retry. Last feedback from ${last.step}: ${last.message}`,
      last,
    );
  }

  private reject(message: string, step: string, by?: string): Feedback {
    const round = (this.feedback?.round ?? 0) + 1;
    this.feedback = Object.freeze({ message, step, round, ...(by && { by }) });
    return this.feedback;
  }

  private async check(scope: TaskScope, result: Snapshot): Promise<Feedback | null> {
    const step = this.acceptance.check;
    if (!step) return null;
    const { name, options = {} } = step;
    const args = new Snapshot({ result }, "result");
    const entry = await entryOf(scope, { ...stepSpec(step, options, scope.execution), args });
    const verdict = outputOf(entry);
    this.isCheckKept = !entry.fingerprint;
    if (verdict === null || verdict === true) return null;
    if (verdict === false || typeof verdict === "string") {
      return this.reject(verdict || `The check ${name} failed.`, entry.step);
    }
    throw new Permanent(
      `check ${entry.step} returned ${new Snapshot(verdict, "output").json.slice(0, 80)}; ` +
        "return nothing or true to accept the result, and a string or false to reject it",
    );
  }

  private async review(scope: TaskScope, result: Snapshot): Promise<Feedback | null> {
    if (!this.acceptance.review) return null;
    const args = new Snapshot({ result }, "result");
    const entry = await entryOf(scope, {
      name: REVIEW_STEP,
      target: `inline:${REVIEW_STEP}`,
      kind: "inline",
      args,
      step: { ...this.acceptance.review, args },
      body: (approved) => approved,
      covers: () => ({}),
    });
    if (entry.status === "rejected") {
      const { note, by } = new Rejected(entry);
      return this.reject(note || "The reviewer rejected the result.", entry.step, by);
    }
    const approved = outputOf(entry) as { result?: unknown } | null;
    if (fingerprint("", approved) === identify(args)) return null;
    // The check has not seen an edited result, and the code still holds the original.
    const edited = new Snapshot(approved?.result ?? approved, "result").json;
    return this.reject(`The reviewer asks for this result instead: ${edited}`, entry.step);
  }
}

async function entryOf({ execution, prefix }: TaskScope, spec: CallSpec): Promise<JournalEntry> {
  return (await execution.call(prefix, { ...spec, read: (entry) => entry })) as JournalEntry;
}

function identify(value: Snapshot): string {
  return fingerprint("", decode(value.json));
}
