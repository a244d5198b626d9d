// Performs one effect: records its intent, calls `send` or `check`, and records the receipt.

import { Snapshot } from "../codec.js";
import { ApiError, AttemptEnded, NotSent, Permanent } from "../errors.js";
import type {
  Action,
  CheckResult,
  EffectEnd,
  EffectFact,
  EffectTerms,
  IntentAnswer,
  ReportAnswer,
  SendResult,
} from "../machine/types.js";
import { RESPONSE_MS } from "../transport/http.js";
import type { Schemas } from "../types.js";
import { reportAnswer } from "./answers.js";
import type { Effect } from "./attempt.js";
import { diagnostic } from "./diagnostics.js";
import type { RunningAttempt } from "./running-attempt.js";

/** How long after its intent an effect may be sent. */
const WINDOW_MS = 10_000;
/** How long `send` may take. After that, the effect is uncertain. */
const REQUEST_MS = 60_000;

/** The API's limit on `target` and `says`. */
const DESCRIPTION_BYTES_MAX = 256;

type EffectAction = Extract<Action, { effect: string }>;

export class EffectExchange {
  readonly terms: EffectTerms = {
    intent: true,
    window_ms: WINDOW_MS,
    request_timeout_ms: REQUEST_MS,
  };
  /** The receipt that the handler awaits. */
  readonly result: Promise<unknown>;

  private readonly intent: object;
  private key = "";
  /** Whether its last request has failed. */
  private isRetrying = false;
  private value: unknown;
  private error: unknown;
  private settle: (error: unknown) => void = () => {};

  constructor(
    private readonly attempt: RunningAttempt,
    private readonly effect: Effect<unknown>,
    /** If `send` runs the whole handler: its time limit, which the attempt enforces. */
    private readonly handlerMs?: number,
  ) {
    const { name: _name, send: _send, check: _check, request, target, says, ...more } = effect;
    // Unlike a request in flight, a cancelled handler gets no extra time.
    if (handlerMs) this.terms.request_timeout_ms = 0;
    this.intent = {
      ...more,
      request: new Snapshot(request, "request"),
      target: target && diagnostic(target, DESCRIPTION_BYTES_MAX),
      says: says && diagnostic(says, DESCRIPTION_BYTES_MAX),
      window_ms: WINDOW_MS,
      request_timeout_ms: handlerMs ?? REQUEST_MS,
    };
    this.result = new Promise((resolve, reject) => {
      this.settle = (error) => (error === undefined ? resolve(this.value) : reject(error));
    });
  }

  /** Performs an action of the state machine. */
  async perform(action: EffectAction): Promise<void> {
    const { effect } = action;
    switch (action.type) {
      case "record_intent":
        return this.attempt.handle({
          type: "intent_answered",
          effect,
          answer: await this.intend(),
        });
      case "check_effect":
        return this.attempt.handle({ type: "effect_checked", effect, result: await this.check() });
      case "send_effect": {
        const isInTime = this.attempt.clock.now() < action.before_ms;
        const result = isInTime ? await this.send() : "too_late";
        return this.attempt.handle({ type: "effect_sent", effect, result });
      }
      case "report_effect": {
        const answer = await this.report(action.fact);
        return this.attempt.handle({ type: "effect_reported", effect, answer });
      }
      case "end_effect":
        return this.end(action.end);
    }
  }

  /** Settles `result`. */
  end(end: EffectEnd): void {
    const { name } = this.effect;
    const errors: Partial<Record<EffectEnd, Error>> = {
      cancelled: new AttemptEnded(
        "the attempt has ended: its task is stopping or needs an operator",
      ),
      too_late: new Error(`effect ${name} was not sent: the API responded too late`),
      unknown: new Error(`effect ${name} has an unknown outcome`),
    };
    this.settle(this.error ?? errors[end]);
  }

  private async intend(): Promise<IntentAnswer> {
    try {
      const answer = await this.request<Schemas["IntentAnswer"]>("intent", this.intent);
      if (answer.do === "ended") return "ended";
      if (answer.do !== "kept") {
        this.key = answer.key;
        return answer.do;
      }
      this.value = answer.receipt;
      return "already_confirmed";
    } catch (error) {
      const answer = reportAnswer(error);
      if (answer === "fenced" || answer === "unreachable") return answer;
      const why = (error as Error).message;
      this.error = new Permanent(`the intent of effect ${this.effect.name} was rejected: ${why}`);
      return "refused";
    }
  }

  private async check(): Promise<CheckResult> {
    try {
      this.value = await this.attempt.inScope(() => this.effect.check?.(this.key));
      return this.value === undefined ? "not_happened" : "happened";
    } catch (error) {
      this.error = error;
      return "unknown";
    }
  }

  private async send(): Promise<SendResult> {
    let timer: NodeJS.Timeout | undefined;
    const late = new Promise<never>((_, reject) => {
      if (this.handlerMs) return;
      const why = `effect ${this.effect.name} timed out after ${REQUEST_MS / 1000} s`;
      timer = setTimeout(() => reject(new DOMException(why, "TimeoutError")), REQUEST_MS);
    });
    try {
      const send = () => this.effect.send(this.key);
      const sent = this.handlerMs ? this.attempt.inScope(send) : this.attempt.whileSending(send);
      this.value = await Promise.race([sent, late]);
      return "confirmed";
    } catch (error) {
      this.error = error;
      if (!(error instanceof NotSent)) return "unknown";
      return error.refused ? "refused" : "not_sent";
    } finally {
      clearTimeout(timer);
    }
  }

  private async report(fact: EffectFact): Promise<ReportAnswer> {
    const { name } = this.effect;
    const how = { not_sent: "not_sent", refused: "refused", not_happened: "checked" } as const;
    try {
      if (fact === "confirmed") await this.confirm();
      else await this.request("not_landed", { how: how[fact] });
      return "accepted";
    } catch (error) {
      const answer = reportAnswer(error);
      if (answer !== "unreachable") {
        const what = fact === "confirmed" ? "has happened" : "has not happened";
        const why = (error as Error).message;
        this.error ??= new Error(`effect ${name} ${what}, but that could not be recorded: ${why}`);
      }
      return answer;
    }
  }

  /** Records that the effect happened, even if its receipt is unusable and fails the attempt. */
  private async confirm(): Promise<void> {
    const { name } = this.effect;
    const fail = (error: unknown) => {
      const reason = (error as Error).message;
      this.error ??= new Permanent(
        `effect ${name} happened, but its receipt was not fully stored: ${reason}`,
      );
    };
    let receipt: unknown;
    try {
      receipt = new Snapshot(this.value, "receipt");
    } catch (error) {
      fail(error);
      receipt = encodableFields(this.value);
    }
    try {
      await this.request("receipt", { receipt });
    } catch (error) {
      const isContent = error instanceof ApiError && [400, 413, 422].includes(error.status);
      if (!isContent || error.passes) throw error;
      fail(error);
      await this.request("receipt", { receipt: null });
    }
  }

  private async request<T>(type: "intent" | "receipt" | "not_landed", fields: object): Promise<T> {
    const { attempt, effect, isRetrying } = this;
    const body = { ...attempt.holder, ...fields };
    this.isRetrying = true;
    const request = { type, name: effect.name, body, timeoutMs: RESPONSE_MS };
    const response = await attempt.send<T>(request, isRetrying);
    this.isRetrying = false;
    return response;
  }
}

/**
 * Keeps the scalar fields of an unusable receipt, such as a payment's ID. Nested objects are dropped:
 * in an HTTP library's response they hold the request's credentials.
 */
function encodableFields(receipt: unknown): Map<string, Snapshot> | null {
  const fields = new Map<string, Snapshot>();
  const properties: PropertyDescriptorMap =
    typeof receipt === "object" ? Object.getOwnPropertyDescriptors(receipt) : {};
  for (const [key, { value, enumerable }] of Object.entries(properties)) {
    if (!enumerable || value === undefined || typeof value === "object") continue;
    try {
      fields.set(key.toWellFormed(), new Snapshot(value, key));
    } catch {
      // The attempt's failure already names an unusable field.
    }
  }
  return fields.size > 0 ? fields : null;
}
