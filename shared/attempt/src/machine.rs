//! The state machine, which turns inputs into actions.

use std::time::Duration;

use crate::action::{Action, CancelReason};
use crate::claim::HeldClaim;
use crate::effect::{EffectContext, EffectTerms, Effects};
use crate::handler::{HandlerState, HandlerWatch};
use crate::input::{HandlerResult, HeartbeatAnswer, Input, IntentAnswer};
use crate::report::{Report, ReportState};
use crate::settings::{AttemptSettings, ClaimTerms};

/// One attempt, from its claim to its end. See the crate's documentation.
///
/// All times come from one monotonic clock with an arbitrary origin. Every input is accepted in
/// every state, and an unexpected response is ignored.
#[derive(Clone, Debug)]
pub struct AttemptMachine {
    settings: AttemptSettings,
    claim: HeldClaim,
    handler: HandlerWatch,
    effects: Effects,
    /// The final report, once the handler has ended.
    report: Option<ReportState>,
    /// True while the report waits for a heartbeat to deliver the handler's latest progress
    /// details.
    awaits_details: bool,
    /// True once the API has ended the attempt itself.
    is_ended_by_api: bool,
    /// The deadline for responses after a forced shutdown.
    forced_until: Option<Duration>,
    is_over: bool,
    /// The time of the last input.
    now: Duration,
}

impl AttemptMachine {
    /// Creates the machine for a claim that has just been granted.
    pub fn new(terms: &ClaimTerms, settings: AttemptSettings, now: Duration) -> Self {
        Self {
            settings,
            claim: HeldClaim::new(terms, now),
            handler: HandlerWatch::new(terms, now),
            effects: Effects::default(),
            report: None,
            awaits_details: false,
            is_ended_by_api: false,
            forced_until: None,
            is_over: false,
            now,
        }
    }

    /// Handles an input that occurred at `now`, and returns the actions to perform, in order.
    pub fn handle(&mut self, now: Duration, input: Input) -> Vec<Action> {
        let mut actions = Vec::new();
        if self.is_over {
            return actions;
        }
        self.now = self.now.max(now);
        self.take(input, &mut actions);
        if self.is_over {
            return actions;
        }
        self.end_in_time(&mut actions);
        self.start(&mut actions);
        self.abandon(&mut actions);
        self.advance_effects(&mut actions);
        self.send_report(&mut actions);
        self.send_heartbeat(&mut actions);
        actions
    }

    /// Returns when to send [`Input::TimePassed`] if no other input arrives first.
    pub fn next_wake(&self) -> Option<Duration> {
        if self.is_over {
            return None;
        }
        let report = self.report.as_ref();
        let times = [
            self.claim.next_heartbeat(self.wants_heartbeat()),
            self.handler.next_timeout().map(|(at, _)| at),
            self.abandon_at(),
            self.effects.next_retry(self.now),
            report.filter(|_| !self.is_report_held()).and_then(ReportState::send_at),
            report.and_then(|report| report.gives_up_at(self.forced_until)),
            report.and(self.forced_until).filter(|until| *until > self.now),
        ];
        times.into_iter().flatten().min().filter(|at| *at < Duration::MAX)
    }

    /// Returns true if the claim is certainly still valid, so that no other worker can run the
    /// step.
    pub fn holds_claim(&self, now: Duration) -> bool {
        !self.is_over && self.claim.is_certainly_held(now)
    }

    /// Returns true if the attempt has ended. All further inputs are ignored.
    pub fn is_over(&self) -> bool {
        self.is_over
    }

    fn take(&mut self, input: Input, actions: &mut Vec<Action>) {
        match input {
            Input::TimePassed => {}
            Input::HandlerReady => self.handler.ready(),
            Input::Progress { details } => {
                self.handler.signal(self.now);
                self.claim.progress(details);
            }
            Input::HandlerEnded { result } => self.handler_ended(result),
            Input::HeartbeatAnswered { answer } => self.heartbeat_answered(answer, actions),
            Input::CancelNotice => self.claim.notice(),
            Input::EffectRequested { effect, intent, window, request_timeout } => {
                let terms = EffectTerms { intent, window, request_timeout };
                self.effects.request(effect, terms, self.now);
            }
            Input::IntentAnswered { effect, answer } => {
                self.effects.intent_answered(&effect, answer, self.now, &self.settings);
                match answer {
                    IntentAnswer::Ended => {
                        self.is_ended_by_api = true;
                        self.claim.lose();
                        self.cancel(CancelReason::AttemptEnded, actions);
                    }
                    IntentAnswer::Fenced => self.lose_claim(actions),
                    IntentAnswer::Send
                    | IntentAnswer::AlreadyConfirmed
                    | IntentAnswer::Check
                    | IntentAnswer::Refused
                    | IntentAnswer::Unreachable => {}
                }
            }
            Input::EffectChecked { effect, result } => self.effects.checked(&effect, result),
            Input::EffectSent { effect, result } => {
                self.effects.sent(&effect, result);
                self.handler.grant(self.now, &self.settings);
            }
            Input::EffectReported { effect, answer } => {
                self.effects.reported(&effect, answer, self.now, &self.settings);
                self.handler.grant(self.now, &self.settings);
            }
            Input::Shutdown => self.end_unstarted(CancelReason::Shutdown),
            Input::ForceShutdown => {
                self.forced_until.get_or_insert(self.now + self.settings.report_limit);
                self.end_unstarted(CancelReason::Shutdown);
                self.cancel(CancelReason::Shutdown, actions);
            }
            Input::ReportAnswered { answer } => {
                let report = self.report.as_mut();
                let over =
                    report.and_then(|report| report.answered(self.now, answer, &self.settings));
                if let Some(acknowledge) = over {
                    self.end(acknowledge, actions);
                }
            }
        }
    }

    fn heartbeat_answered(&mut self, answer: HeartbeatAnswer, actions: &mut Vec<Action>) {
        match answer {
            HeartbeatAnswer::Renewed { expires } => {
                self.claim.renewed(self.now, expires, &self.settings);
                self.awaits_details &= self.claim.has_details();
            }
            HeartbeatAnswer::EndRequested { expires } => {
                if self.claim.renewed(self.now, expires, &self.settings) {
                    self.awaits_details &= self.claim.has_details();
                    self.cancel(CancelReason::EndRequested, actions);
                    self.end_unstarted(CancelReason::EndRequested);
                }
            }
            HeartbeatAnswer::Refused => self.lose_claim(actions),
            HeartbeatAnswer::Unreachable => {
                self.claim.heartbeat_failed(self.now, &self.settings);
                self.awaits_details = false; // undeliverable details must not block the result
            }
        }
    }

    /// Cancels the handler after the claim is lost. Its result is still reported once: it is
    /// discarded, but its cost is recorded.
    fn lose_claim(&mut self, actions: &mut Vec<Action>) {
        self.claim.lose();
        self.awaits_details = false;
        if self.is_unstarted() {
            self.handler.end_for(CancelReason::ClaimLost);
            self.report = Some(ReportState::new(Report::Nothing));
        }
        self.cancel(CancelReason::ClaimLost, actions);
        if let Some(report) = &mut self.report {
            report.lost_claim();
        }
    }

    fn handler_ended(&mut self, result: HandlerResult) {
        if self.handler.has_ended() {
            return;
        }
        self.awaits_details = result != HandlerResult::Succeeded && self.has_details();
        let report = self.handler.end(result);
        self.effects.handler_ended();
        self.report_of(report);
    }

    /// Returns true if there are undelivered progress details that the next attempt could resume
    /// from.
    fn has_details(&self) -> bool {
        !self.claim.is_lost() && self.claim.has_details()
    }

    fn is_unstarted(&self) -> bool {
        matches!(self.handler.state, HandlerState::Preparing | HandlerState::Ready)
    }

    fn end_unstarted(&mut self, reason: CancelReason) {
        if self.is_unstarted() {
            let report = self.handler.end_for(reason);
            self.report_of(report);
        }
    }

    fn report_of(&mut self, report: Report) {
        let report = if self.is_ended_by_api { Report::Nothing } else { report };
        let mut report = ReportState::new(report);
        if self.claim.is_lost() {
            report.lost_claim();
        }
        self.report = Some(report);
    }

    fn cancel(&mut self, reason: CancelReason, actions: &mut Vec<Action>) {
        actions.extend(self.handler.cancel(self.now, reason, &self.settings));
    }

    /// Cancels the handler if its deadline or heartbeat timeout has expired.
    fn end_in_time(&mut self, actions: &mut Vec<Action>) {
        if let Some((at, reason)) = self.handler.next_timeout()
            && at <= self.now
        {
            self.end_unstarted(reason);
            self.cancel(reason, actions);
        }
    }

    /// Starts a ready handler, but only while the claim is certainly valid.
    fn start(&mut self, actions: &mut Vec<Action>) {
        if self.handler.state == HandlerState::Ready && self.claim.is_certainly_held(self.now) {
            actions.push(self.handler.start(self.now));
        }
    }

    fn advance_effects(&mut self, actions: &mut Vec<Action>) {
        let context = EffectContext {
            now: self.now,
            claim: &self.claim,
            may_send: self.handler.may_start_effects(),
        };
        self.effects.advance(context, actions);
    }

    /// Returns when to drop a cancelled handler. An effect in flight extends the grace period,
    /// because its receipt would otherwise be lost.
    fn abandon_at(&self) -> Option<Duration> {
        let HandlerState::Cancelled { give_up_at, .. } = self.handler.state else { return None };
        let at = self.effects.busy_until().map_or(give_up_at, |busy| busy.max(give_up_at));
        Some(self.forced_until.map_or(at, |until| at.min(until)))
    }

    fn abandon(&mut self, actions: &mut Vec<Action>) {
        if let HandlerState::Cancelled { reason, .. } = self.handler.state
            && self.abandon_at().is_some_and(|at| at <= self.now)
        {
            actions.push(Action::AbandonHandler);
            self.awaits_details = self.has_details();
            let report = self.handler.end_for(reason);
            self.effects.handler_ended();
            self.report_of(report);
        }
    }

    /// Returns true while the final report must wait for effects to be reported, or for the last
    /// progress details of an unsuccessful handler to be delivered.
    fn is_report_held(&self) -> bool {
        let must_go = self.forced_until.is_some_and(|until| until <= self.now);
        !must_go && (self.awaits_details || !self.effects.are_settled())
    }

    fn send_report(&mut self, actions: &mut Vec<Action>) {
        let is_held = self.is_report_held();
        let Some(report) = &mut self.report else { return };
        if report.gives_up_at(self.forced_until).is_some_and(|at| at <= self.now) {
            return self.end(false, actions);
        }
        if is_held || report.send_at().is_none_or(|at| at > self.now) {
            return;
        }
        match report.send(self.now) {
            Some(action) => actions.push(action),
            None => self.end(true, actions),
        }
    }

    fn end(&mut self, acknowledge: bool, actions: &mut Vec<Action>) {
        self.is_over = true;
        actions.push(Action::End { acknowledge });
    }

    fn send_heartbeat(&mut self, actions: &mut Vec<Action>) {
        let due = self.claim.next_heartbeat(self.wants_heartbeat());
        if !self.is_over && due.is_some_and(|at| at <= self.now) {
            let progress = self.claim.send(self.now);
            actions.push(Action::SendHeartbeat { progress });
        }
    }

    /// Returns true if the handler, the report or an effect is waiting for a heartbeat response.
    fn wants_heartbeat(&self) -> bool {
        let is_ready = self.handler.state == HandlerState::Ready;
        is_ready || self.awaits_details || self.effects.want_renewal(self.now, &self.claim)
    }
}
