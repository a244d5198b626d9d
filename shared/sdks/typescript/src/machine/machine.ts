// One attempt of a step as a state machine: takes what has happened, and says what is to be done. It
// has no clock and sends nothing. The Rust and Python SDKs run on the same one, with the same tests.

import { HeldClaim } from "./claim.js";
import { Effects } from "./effects.js";
import { HandlerWatch } from "./handler.js";
import { type Report, ReportState } from "./report.js";
import {
  type Action,
  type CancelReason,
  type ClaimTerms,
  type HandlerResult,
  type HeartbeatAnswer,
  type Input,
  type IntentAnswer,
  SETTINGS,
  type Settings,
} from "./types.js";

export class AttemptMachine {
  isOver = false;

  private readonly settings: Settings;
  private readonly claim: HeldClaim;
  private readonly handler: HandlerWatch;
  private readonly effects = new Effects();
  /** What is reported, once the handler has ended. */
  private report: ReportState | undefined;
  /** True while the report waits for a heartbeat that tells what the handler last said. */
  private awaitsDetails = false;
  private isEndedByApi = false;
  /** Until when the worker waits for answers, once it must go. */
  private forcedUntil: number | undefined;
  private now: number;
  private actions: Action[] = [];

  /** Begins an attempt whose claim has just been answered. */
  constructor(terms: ClaimTerms, settings: Partial<Settings>, now: number) {
    this.settings = { ...SETTINGS, ...settings };
    this.claim = new HeldClaim(terms, now);
    this.handler = new HandlerWatch(terms, now);
    this.now = now;
  }

  /** Takes what has happened at a time, and gives what is to be done now, in this order. */
  handle(now: number, input: Input): Action[] {
    if (this.isOver) return [];
    this.actions = [];
    this.now = Math.max(this.now, now);
    this.take(input);
    if (this.isOver) return this.actions;
    this.endInTime();
    this.start();
    this.abandon();
    this.advanceEffects();
    this.sendReport();
    if (!this.isOver) this.sendHeartbeat();
    return this.actions;
  }

  /** Gives when to come back with `time_passed` if nothing else happens before. */
  nextWake(): number | undefined {
    if (this.isOver) return undefined;
    const { report, forcedUntil, now } = this;
    const first = Math.min(
      this.claim.nextHeartbeat(this.wantsHeartbeat()) ?? Infinity,
      this.handler.timeOver()?.at ?? Infinity,
      this.abandonAt() ?? Infinity,
      this.effects.nextRetry(now),
      this.isReportHeld() ? Infinity : (report?.sendAt ?? Infinity),
      report?.givesUpAt(forcedUntil) ?? Infinity,
      report && forcedUntil !== undefined && forcedUntil > now ? forcedUntil : Infinity,
    );
    return Number.isFinite(first) ? first : undefined;
  }

  /** True if the claim surely holds at a time, so that no other attempt can run. */
  holdsClaim(now: number): boolean {
    return !this.isOver && this.claim.surelyHolds(now);
  }

  private take(input: Input): void {
    const { now, settings } = this;
    switch (input.type) {
      case "time_passed":
        break;
      case "handler_ready":
        this.handler.ready();
        break;
      case "progress":
        this.handler.signal(now);
        this.claim.progressed(input.details);
        break;
      case "handler_ended":
        this.handlerEnded(input.result);
        break;
      case "heartbeat_answered":
        this.heartbeatAnswered(input.answer);
        break;
      case "cancel_notice":
        this.claim.noticed();
        break;
      case "effect_requested":
        this.effects.request(input.effect, input, now);
        break;
      case "intent_answered":
        this.intentAnswered(input.effect, input.answer);
        break;
      case "effect_checked":
        this.effects.checked(input.effect, input.result);
        break;
      case "effect_sent":
        this.effects.sent(input.effect, input.result);
        this.handler.grant(now, settings);
        break;
      case "effect_reported":
        this.effects.reported(input.effect, input.answer, now, settings);
        this.handler.grant(now, settings);
        break;
      case "shutdown":
        this.endUnstarted("shutdown");
        break;
      case "force_shutdown":
        this.forcedUntil ??= now + settings.report_limit_ms;
        this.endUnstarted("shutdown");
        this.cancel("shutdown");
        break;
      case "report_answered": {
        const acknowledge = this.report?.answered(now, input.answer, settings);
        if (acknowledge !== undefined) this.end(acknowledge);
      }
    }
  }

  private intentAnswered(effect: string, answer: IntentAnswer): void {
    this.effects.intentAnswered(effect, answer, this.now, this.settings);
    if (answer === "fenced") this.loseClaim();
    if (answer !== "ended") return;
    this.isEndedByApi = true;
    this.claim.isLost = true;
    this.cancel("attempt_ended");
  }

  private heartbeatAnswered(answer: HeartbeatAnswer): void {
    if (answer.status === "refused") {
      this.loseClaim();
    } else if (answer.status === "unreachable") {
      this.claim.notAnswered(this.now, this.settings);
      this.awaitsDetails = false; // what cannot be told costs no result
    } else {
      const wasAwaited = this.claim.renewed(this.now, answer.expires_ms, this.settings);
      if (wasAwaited || answer.status === "renewed") this.awaitsDetails &&= this.claim.hasDetails;
      if (wasAwaited && answer.status === "end_requested") {
        this.cancel("end_requested");
        this.endUnstarted("end_requested");
      }
    }
  }

  /**
   * Ends what runs under a claim that is another's by now. Its result is reported once all the same:
   * it is not used, but what it cost counts.
   */
  private loseClaim(): void {
    this.claim.isLost = true;
    this.awaitsDetails = false;
    if (this.handler.isUnstarted) {
      this.handler.endFor("claim_lost");
      this.report = new ReportState("nothing");
    }
    this.cancel("claim_lost");
    this.report?.lostClaim();
  }

  private handlerEnded(result: HandlerResult): void {
    if (this.handler.state.is === "ended") return;
    this.awaitsDetails = result.status !== "succeeded" && this.hasDetails();
    const report = this.handler.end(result);
    this.effects.handlerEnded();
    this.reportOf(report);
  }

  /** True if the next attempt may go on from what the handler said, and was not told it. */
  private hasDetails(): boolean {
    return !this.claim.isLost && this.claim.hasDetails;
  }

  private endUnstarted(reason: CancelReason): void {
    if (this.handler.isUnstarted) this.reportOf(this.handler.endFor(reason));
  }

  private reportOf(report: Report): void {
    this.report = new ReportState(this.isEndedByApi ? "nothing" : report);
    if (this.claim.isLost) this.report.lostClaim();
  }

  private cancel(reason: CancelReason): void {
    this.actions.push(...this.handler.cancel(this.now, reason, this.settings));
  }

  /** Ends a handler whose time or silence is over. */
  private endInTime(): void {
    const over = this.handler.timeOver();
    if (!over || over.at > this.now) return;
    this.endUnstarted(over.reason);
    this.cancel(over.reason);
  }

  /** Nothing starts under a claim that may be another's. */
  private start(): void {
    if (this.handler.state.is === "ready" && this.claim.surelyHolds(this.now)) {
      this.actions.push(this.handler.start(this.now));
    }
  }

  private advanceEffects(): void {
    if (this.effects.areSettled) return;
    const maySend = this.handler.state.is === "running";
    this.actions.push(...this.effects.advance({ now: this.now, claim: this.claim, maySend }));
  }

  /**
   * Gives when a handler that was told to end is dropped. What it has sent is not cut off: its receipt
   * would be lost.
   */
  private abandonAt(): number | undefined {
    const { state } = this.handler;
    if (state.is !== "cancelled") return undefined;
    const at = Math.max(this.effects.busyUntil(), state.giveUpAt);
    return Math.min(at, this.forcedUntil ?? Number.POSITIVE_INFINITY);
  }

  private abandon(): void {
    const { state } = this.handler;
    const at = this.abandonAt();
    if (state.is !== "cancelled" || at === undefined || at > this.now) return;
    this.actions.push({ type: "abandon_handler" });
    this.awaitsDetails = this.hasDetails();
    const report = this.handler.endFor(state.reason);
    this.effects.handlerEnded();
    this.reportOf(report);
  }

  /**
   * True while something else has to be heard first: what became of effects, and what a handler that
   * did not succeed last said of its progress.
   */
  private isReportHeld(): boolean {
    const mustGo = this.forcedUntil !== undefined && this.forcedUntil <= this.now;
    return !mustGo && (this.awaitsDetails || !this.effects.areSettled);
  }

  private sendReport(): void {
    const { report, now } = this;
    if (!report) return;
    const givesUpAt = report.givesUpAt(this.forcedUntil);
    if (givesUpAt !== undefined && givesUpAt <= now) {
      this.end(false);
      return;
    }
    if (this.isReportHeld() || report.sendAt === undefined || report.sendAt > now) return;
    const action = report.send(now);
    if (action) this.actions.push(action);
    else this.end(true);
  }

  private end(acknowledge: boolean): void {
    this.isOver = true;
    this.actions.push({ type: "end", acknowledge });
  }

  private sendHeartbeat(): void {
    const due = this.claim.nextHeartbeat(this.wantsHeartbeat());
    if (due === undefined || due > this.now) return;
    this.actions.push({ type: "send_heartbeat", progress: this.claim.send(this.now) });
  }

  /** True if something waits for the answer to a heartbeat. */
  private wantsHeartbeat(): boolean {
    const isReady = this.handler.state.is === "ready";
    return isReady || this.awaitsDetails || this.effects.wantRenewal(this.now, this.claim);
  }
}
