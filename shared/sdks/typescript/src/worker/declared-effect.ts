// Runs a whole handler as the `send` function of the effect that its step declares.

import { decode, Snapshot } from "../codec.js";
import { NotSent, Permanent } from "../errors.js";
import type { Schemas } from "../types.js";
import type { Additions } from "./attempt.js";
import { EffectExchange } from "./effect-exchange.js";
import { type Failure, failed, type Outcome, returned, thrown } from "./outcome.js";
import type { RunningAttempt } from "./running-attempt.js";

/** Not `main`, which a handler may record itself, with another request and receipt. */
export const HANDLER_EFFECT = "main.handler";
/** The field of a receipt that holds an outcome with added steps, a checkpoint or a result. */
const OUTCOME_FIELD = "$standfast";
/** The API's limit on the duration of an effect. */
const REQUEST_MS_MAX = 86_400_000;

export class DeclaredEffect {
  readonly exchange: EffectExchange;

  /** Set while the handler runs under the intent. */
  private sending: { resolve(receipt: unknown): void; reject(error: Error): void } | undefined;
  private hasStarted = false;
  private isWithdrawn = false;

  /** Starts the handler once the intent is stored, or else gives the attempt its outcome. */
  constructor(
    private readonly attempt: RunningAttempt,
    private readonly declared: Schemas["DeclaredEffect"],
  ) {
    const { target, says } = declared;
    const effect = {
      name: HANDLER_EFFECT,
      class: declared.class,
      request: null,
      send: (key: string) => this.send(key),
      check: cannotCheck,
      ...(target && { target }),
      ...(says && { says }),
    };
    const handlerMs = Math.min(attempt.claim.attempt_deadline_ms || Infinity, REQUEST_MS_MAX);
    this.exchange = new EffectExchange(attempt, effect, handlerMs);
    this.exchange.result.then(
      (receipt) => this.hasStarted || attempt.onOutcome(replay(receipt, attempt.additions), false),
      (error) => this.hasStarted || attempt.onOutcome(thrown(error), false),
    );
  }

  /** Withdraws the intent, because the handler records its own effects. */
  async withdraw(): Promise<void> {
    this.isWithdrawn = true;
    this.sending?.reject(new NotSent());
    this.sending = undefined;
    await Promise.allSettled([this.exchange.result]);
  }

  /**
   * Records what the handler's outcome says about the effect. Returns the outcome to report.
   * `unsaved` is set if the handler's workspace could not be saved.
   */
  async finish(outcome: Outcome, isStray: boolean, unsaved?: Failure): Promise<Outcome> {
    const { sending } = this;
    if (!sending) return unsaved ?? outcome;
    this.sending = undefined;
    if (outcome.status === "succeeded") {
      sending.resolve(receiptOf(outcome.output, this.attempt.additions));
      return this.exchange.result.then(() => (unsaved ? lostFiles(unsaved) : outcome), thrown);
    }
    // After a stray error the handler is still running, and may yet send.
    const notSent = isStray ? undefined : outcome.notSent;
    sending.reject(notSent ?? new Error(outcome.message));
    await Promise.allSettled([this.exchange.result]);
    const needsCheck = !notSent && this.declared.class === "checkable";
    return needsCheck ? { ...outcome, class: "permanent" } : outcome;
  }

  /** Returns the request that confirms the effect, if an abandoned handler has succeeded. */
  lateReceipt(outcome: Outcome | undefined): { receipt: unknown } | undefined {
    if (this.isWithdrawn || outcome?.status !== "succeeded") return undefined;
    return { receipt: new Snapshot(receiptOf(outcome.output, this.attempt.additions), "receipt") };
  }

  private send(key: string): Promise<unknown> {
    this.hasStarted = true;
    return new Promise((resolve, reject) => {
      this.sending = { resolve, reject };
      this.attempt.startHandler(key);
    });
  }
}

/** A retry would use the receipt, so an operator has to accept the loss. */
function lostFiles({ message }: Failure): Failure {
  return failed(
    "permanent",
    "the step's effect happened, but its workspace was not saved, and a retry continues " +
      `without these changes: ${message}`,
  );
}

function cannotCheck(): never {
  throw new Permanent(
    "an earlier attempt may have performed the step's effect; " +
      "to check automatically, use `attempt.effect` with `check`",
  );
}

function receiptOf(output: Snapshot, { steps, checkpoint, result }: Additions): unknown {
  const fields = fieldsOf(decode(output.json)) ?? {};
  // An output that has the field itself is wrapped too, so that data cannot add steps.
  if (steps.length === 0 && !checkpoint && !result && !(OUTCOME_FIELD in fields)) return output;
  // biome-ignore lint/suspicious/noThenProperty: the API's field name, and not a function
  return { ...fields, [OUTCOME_FIELD]: { output, then: steps, checkpoint, result } };
}

function replay(receipt: unknown, additions: Additions): Outcome {
  const kept = fieldsOf(fieldsOf(receipt)?.[OUTCOME_FIELD]);
  if (!kept) return returned(receipt);
  for (const step of [kept.then ?? []].flat()) additions.steps.push(new Snapshot(step, "step"));
  if (kept.checkpoint) additions.checkpoint = new Snapshot(kept.checkpoint, "checkpoint");
  if ("result" in kept) additions.result = new Snapshot(kept.result, "result");
  return returned(kept.output);
}

function fieldsOf(value: unknown): Record<string, unknown> | undefined {
  const isObject = typeof value === "object" && value !== null && !Array.isArray(value);
  return isObject ? (value as Record<string, unknown>) : undefined;
}
