// Changes outside, each from the wish to make it to the report of what became of it.

import type { HeldClaim } from "./claim.js";
import {
  type Action,
  type CheckResult,
  type EffectEnd,
  type EffectFact,
  type EffectTerms,
  type IntentAnswer,
  type ReportAnswer,
  RetryPause,
  type SendResult,
  type Settings,
} from "./types.js";

/** Intents of one effect that one attempt asks for before it leaves the rest to the next one. */
const INTENTS_MAX = 4;

/** What effects depend on. */
export interface EffectContext {
  now: number;
  claim: HeldClaim;
  /** False once the attempt is to end. */
  maySend: boolean;
}

/** What follows a report: an end, or the same once more. */
type NextStep = EffectEnd | "ask_again";

type EffectState =
  /** Waits for the claim, and after an intent that was not answered for this time. */
  | { is: "requested"; notBefore: number }
  | { is: "intending" | "intended" | "uncertain" | "checking" }
  /** Its request is under way, at the longest until this time. */
  | { is: "sending"; until: number }
  /** What is known is to be reported at this time; absent while the answer is still to come. */
  | { is: "reporting"; fact: EffectFact; sendAt: number | undefined; then: NextStep }
  | { is: "ended"; end: EffectEnd };

/** The effects of one attempt that have not ended, by name. */
export class Effects {
  private readonly known = new Map<string, Effect>();

  request(name: string, terms: EffectTerms, now: number): void {
    this.known.set(name, new Effect(name, terms, now));
  }

  /** Does what is due for each effect. */
  advance(context: EffectContext): Action[] {
    const actions: Action[] = [];
    for (const name of [...this.known.keys()].sort()) {
      let action = this.known.get(name)?.nextAction(context);
      while (action) {
        actions.push(action);
        if (action.type === "end_effect") this.known.delete(name);
        action = this.known.get(name)?.nextAction(context);
      }
    }
    return actions;
  }

  /** True if one waits for a claim that surely holds. */
  wantRenewal(now: number, claim: HeldClaim): boolean {
    for (const { state, requestedAt } of this.known.values()) {
      const isDue = state.is === "requested" && state.notBefore <= now;
      if (isDue && !claim.holdsForEffect(now, requestedAt)) return true;
    }
    return false;
  }

  /** Gives until when something is under way that is worth waiting for. */
  busyUntil(): number {
    const until = [...this.known.values()].map(({ state }) => {
      if (state.is === "reporting") return Number.POSITIVE_INFINITY;
      return state.is === "sending" ? state.until : 0;
    });
    return Math.max(0, ...until);
  }

  /** True if there is nothing that the api has to hear of. */
  get areSettled(): boolean {
    return this.known.size === 0;
  }

  /** Gives when the next intent or report is repeated. */
  nextRetry(now: number): number {
    let first = Infinity;
    for (const { state } of this.known.values()) {
      const reportAt = state.is === "reporting" ? state.sendAt : undefined;
      const at = state.is === "requested" ? state.notBefore : reportAt;
      if (at !== undefined && at > now) first = Math.min(first, at);
    }
    return first;
  }

  /**
   * Ends what the handler has taken along. An intent that may be recorded is taken back, and what
   * became of an effect is reported all the same.
   */
  handlerEnded(): void {
    for (const [name, effect] of this.known) {
      if (effect.state.is === "checking") effect.state = { is: "ended", end: "unknown" };
      if (effect.state.is === "sending") this.known.delete(name);
    }
  }

  intentAnswered(name: string, answer: IntentAnswer, now: number, settings: Settings): void {
    const effect = this.known.get(name);
    if (effect?.state.is === "intending") effect.intentAnswered(answer, now, settings);
  }

  checked(name: string, result: CheckResult): void {
    const effect = this.known.get(name);
    if (effect?.state.is !== "checking") return;
    if (result === "happened") effect.state = reporting("confirmed", "reported");
    else if (result === "not_happened") effect.state = reporting("not_happened", "ask_again");
    else effect.state = { is: "ended", end: "unknown" };
  }

  sent(name: string, result: SendResult): void {
    const effect = this.known.get(name);
    if (effect?.state.is !== "sending") return;
    if (result === "too_late") effect.state = effect.askAgain();
    else if (result === "unknown") effect.state = { is: "ended", end: "unknown" };
    else effect.state = reporting(result, "reported");
  }

  reported(name: string, answer: ReportAnswer, now: number, settings: Settings): void {
    const effect = this.known.get(name);
    const state = effect?.state;
    if (!effect || state?.is !== "reporting" || state.sendAt !== undefined) return;
    if (answer === "unreachable") {
      state.sendAt = effect.retry.next(now, settings);
    } else if (answer === "accepted" && state.then === "ask_again") {
      effect.beginAnew(now);
    } else {
      const isNotSent = state.then === "cancelled" || state.then === "intent_refused";
      const end = answer === "accepted" || isNotSent ? (state.then as EffectEnd) : "report_refused";
      effect.state = { is: "ended", end };
    }
  }
}

class Effect {
  state: EffectState;
  retry = new RetryPause();

  /**
   * When its intent was first asked for. The window counts from then, since one whose answer was lost
   * may be as old as that.
   */
  private askedAt: number | undefined;
  /** True if its intent may be recorded, so that the api must hear that nothing was sent. */
  private mayBeRecorded = false;
  private intents = 0;

  constructor(
    private readonly name: string,
    private readonly terms: EffectTerms,
    readonly requestedAt: number,
  ) {
    this.state = { is: "requested", notBefore: requestedAt };
  }

  beginAnew(now: number): void {
    this.askedAt = undefined;
    this.mayBeRecorded = false;
    this.retry = new RetryPause();
    this.state = { is: "requested", notBefore: now };
  }

  intentAnswered(answer: IntentAnswer, now: number, settings: Settings): void {
    this.mayBeRecorded ||= answer === "send" || answer === "unreachable";
    switch (answer) {
      case "send":
        this.state = { is: "intended" };
        break;
      case "check":
        this.state = { is: "uncertain" };
        break;
      case "already_confirmed":
        this.state = { is: "ended", end: "already_confirmed" };
        break;
      case "ended":
        this.state = { is: "ended", end: "cancelled" };
        break;
      case "unreachable":
        this.state = { is: "requested", notBefore: this.retry.next(now, settings) };
        break;
      default:
        this.state = this.notSent(answer === "fenced" ? "cancelled" : "intent_refused");
    }
  }

  /** Gives what is due now, and takes it as done. */
  nextAction(context: EffectContext): Action | undefined {
    const { state, name: effect } = this;
    const { now, claim, maySend } = context;
    switch (state.is) {
      case "requested":
        if (!maySend) return this.become(this.notSent("cancelled"), context);
        return this.begin(state.notBefore, context);
      case "intended": {
        const before = Math.min((this.askedAt ?? now) + this.terms.window_ms, claim.expiresAt);
        if (maySend && claim.surelyHolds(now) && now < before) return this.send(now, before);
        return this.become(maySend ? this.askAgain() : this.notSent("cancelled"), context);
      }
      case "uncertain":
        if (!maySend) return this.become(this.notSent("cancelled"), context);
        this.state = { is: "checking" };
        return { type: "check_effect", effect };
      case "reporting":
        if (state.sendAt === undefined || state.sendAt > now) return undefined;
        state.sendAt = undefined;
        return { type: "report_effect", effect, fact: state.fact };
      case "ended":
        return { type: "end_effect", effect, end: state.end };
      default:
        return undefined;
    }
  }

  private become(state: EffectState, context: EffectContext): Action | undefined {
    this.state = state;
    return this.nextAction(context);
  }

  private begin(notBefore: number, context: EffectContext): Action | undefined {
    const { now, claim } = context;
    if (now < notBefore || !claim.holdsForEffect(now, this.requestedAt)) return undefined;
    if (!this.terms.intent) return this.send(now, claim.expiresAt);
    if (this.askedAt === undefined) {
      if (this.intents === INTENTS_MAX) {
        return this.become({ is: "ended", end: "too_late" }, context);
      }
      this.intents++;
      this.askedAt = now;
    }
    this.state = { is: "intending" };
    return { type: "record_intent", effect: this.name };
  }

  private send(now: number, before_ms: number): Action {
    this.state = { is: "sending", until: now + this.terms.request_timeout_ms };
    return { type: "send_effect", effect: this.name, before_ms };
  }

  /** Ends what was not sent. The api must hear that, if its intent may be recorded. */
  private notSent(end: EffectEnd): EffectState {
    return this.mayBeRecorded ? reporting("not_sent", end) : { is: "ended", end };
  }

  /** Begins anew with what was not sent in time. */
  askAgain(): EffectState {
    return this.terms.intent
      ? reporting("not_sent", "ask_again")
      : { is: "requested", notBefore: 0 };
  }
}

function reporting(fact: EffectFact, then: NextStep): EffectState {
  return { is: "reporting", fact, sendAt: 0, then };
}
