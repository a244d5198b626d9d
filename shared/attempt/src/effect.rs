//! The lifecycle of side effects, from the handler's request to the report of the result.
//!
//! ```text
//!           claim is valid            in time
//! requested ─────────▶ intended ──────────────▶ sent ─────▶ reported ─▶ ended
//!     ▲                   │ ├─▶ checked ──▶ it has happened ──▲         ▲
//!     │                   │ └─▶ it had happened before ───────────────────┘
//!     └── reported: not sent in time, or checked and not happened
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use crate::action::{Action, EffectEnd, EffectFact};
use crate::claim::HeldClaim;
use crate::input::{CheckResult, IntentAnswer, ReportAnswer, SendResult};
use crate::settings::{AttemptSettings, RetryPause};

/// The maximum number of intents per effect and attempt. One is normal, and a check needs a second.
/// Repeatedly late responses indicate an API problem, which may be gone by the next attempt.
const INTENTS_MAX: u8 = 4;

/// The parameters of a requested effect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EffectTerms {
    /// False if the claim itself serves as the intent.
    pub(crate) intent: bool,
    pub(crate) window: Duration,
    pub(crate) request_timeout: Duration,
}

/// The attempt state that effects depend on.
#[derive(Clone, Copy)]
pub(crate) struct EffectContext<'a> {
    pub(crate) now: Duration,
    pub(crate) claim: &'a HeldClaim,
    /// False once the handler is cancelled or has ended.
    pub(crate) may_send: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EffectState {
    /// Waits for a valid claim, and until `not_before` if the intent is being retried.
    Requested {
        not_before: Duration,
    },
    /// The request to record the intent is in flight.
    Intending,
    /// Its intent is recorded.
    Intended,
    /// An earlier attempt may have sent it.
    Uncertain,
    Checking,
    /// The effect's request is in flight, and times out at `until`.
    Sending {
        until: Duration,
    },
    /// `fact` is due to be reported at `send_at`, which is `None` while the report is in flight.
    Reporting {
        fact: EffectFact,
        send_at: Option<Duration>,
        then: NextStep,
    },
    Ended(EffectEnd),
}

/// The step after a report is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextStep {
    End(EffectEnd),
    RestartRequest,
}

#[derive(Clone, Debug)]
struct Effect {
    terms: EffectTerms,
    state: EffectState,
    requested_at: Duration,
    /// When the intent was first requested. The send window starts then, because an intent whose
    /// response was lost may be that old.
    intent_sent_at: Option<Duration>,
    /// True if the intent may have been recorded, so the API must be notified if nothing is sent.
    may_be_recorded: bool,
    intents: u8,
    retry: RetryPause,
}

/// The effects of one attempt that have not ended, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Effects(BTreeMap<String, Effect>);

impl Effects {
    pub(crate) fn request(&mut self, name: String, terms: EffectTerms, now: Duration) {
        let effect = Effect {
            terms,
            state: EffectState::Requested { not_before: now },
            requested_at: now,
            intent_sent_at: None,
            may_be_recorded: false,
            intents: 0,
            retry: RetryPause::default(),
        };
        self.0.insert(name, effect);
    }

    /// Appends the actions that are due, and removes the effects that have ended.
    pub(crate) fn advance(&mut self, context: EffectContext<'_>, actions: &mut Vec<Action>) {
        self.0.retain(|name, effect| {
            while let Some(action) = effect.next_action(name, context) {
                let is_over = matches!(action, Action::EndEffect { .. });
                actions.push(action);
                if is_over {
                    return false;
                }
            }
            true
        });
    }

    /// Returns true if an effect is waiting for the claim to be renewed.
    pub(crate) fn want_renewal(&self, now: Duration, claim: &HeldClaim) -> bool {
        self.0.values().any(|effect| {
            matches!(effect.state, EffectState::Requested { not_before } if not_before <= now)
                && !claim.holds_for_effect(now, effect.requested_at)
        })
    }

    /// Returns until when to wait for requests in flight. Pending reports have no time limit.
    pub(crate) fn busy_until(&self) -> Option<Duration> {
        let until = self.0.values().filter_map(|effect| match effect.state {
            EffectState::Sending { until } => Some(until),
            EffectState::Reporting { .. } => Some(Duration::MAX),
            EffectState::Requested { .. }
            | EffectState::Intending
            | EffectState::Intended
            | EffectState::Uncertain
            | EffectState::Checking
            | EffectState::Ended(_) => None,
        });
        until.max()
    }

    /// Returns true if no effect is pending.
    pub(crate) fn are_settled(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the time of the next retry of an intent or report.
    pub(crate) fn next_retry(&self, now: Duration) -> Option<Duration> {
        let retries = self.0.values().filter_map(|effect| match effect.state {
            EffectState::Requested { not_before } => Some(not_before),
            EffectState::Reporting { send_at, .. } => send_at,
            EffectState::Intending
            | EffectState::Intended
            | EffectState::Uncertain
            | EffectState::Checking
            | EffectState::Sending { .. }
            | EffectState::Ended(_) => None,
        });
        retries.filter(|at| *at > now).min()
    }

    /// Abandons the checks and requests that ended with the handler. Intents that may have been
    /// recorded are still retracted, and known results are still reported.
    pub(crate) fn handler_ended(&mut self) {
        self.0.retain(|_, effect| {
            if effect.state == EffectState::Checking {
                effect.state = EffectState::Ended(EffectEnd::Unknown);
            }
            !matches!(effect.state, EffectState::Sending { .. })
        });
    }

    pub(crate) fn intent_answered(
        &mut self,
        name: &str,
        answer: IntentAnswer,
        now: Duration,
        settings: &AttemptSettings,
    ) {
        let Some(effect) = self.0.get_mut(name) else { return };
        if effect.state != EffectState::Intending {
            return;
        }
        effect.state = match answer {
            IntentAnswer::Send => {
                effect.may_be_recorded = true;
                EffectState::Intended
            }
            IntentAnswer::AlreadyConfirmed => EffectState::Ended(EffectEnd::AlreadyConfirmed),
            IntentAnswer::Check => EffectState::Uncertain,
            IntentAnswer::Ended => EffectState::Ended(EffectEnd::Cancelled),
            IntentAnswer::Fenced => effect.not_sent(EffectEnd::Cancelled),
            IntentAnswer::Refused => effect.not_sent(EffectEnd::IntentRefused),
            IntentAnswer::Unreachable => {
                effect.may_be_recorded = true;
                EffectState::Requested { not_before: effect.retry.next(now, settings) }
            }
        };
    }

    pub(crate) fn checked(&mut self, name: &str, result: CheckResult) {
        let Some(effect) = self.0.get_mut(name) else { return };
        if effect.state != EffectState::Checking {
            return;
        }
        effect.state = match result {
            CheckResult::Happened => {
                reporting(EffectFact::Confirmed, NextStep::End(EffectEnd::Reported))
            }
            CheckResult::NotHappened => {
                reporting(EffectFact::NotHappened, NextStep::RestartRequest)
            }
            CheckResult::Unknown => EffectState::Ended(EffectEnd::Unknown),
        };
    }

    pub(crate) fn sent(&mut self, name: &str, result: SendResult) {
        let Some(effect) = self.0.get_mut(name) else { return };
        if !matches!(effect.state, EffectState::Sending { .. }) {
            return;
        }
        let end = NextStep::End(EffectEnd::Reported);
        effect.state = match result {
            SendResult::Confirmed => reporting(EffectFact::Confirmed, end),
            SendResult::Refused => reporting(EffectFact::Refused, end),
            SendResult::NotSent => reporting(EffectFact::NotSent, end),
            SendResult::TooLate => effect.restart_request(),
            SendResult::Unknown => EffectState::Ended(EffectEnd::Unknown),
        };
    }

    pub(crate) fn reported(
        &mut self,
        name: &str,
        answer: ReportAnswer,
        now: Duration,
        settings: &AttemptSettings,
    ) {
        let Some(effect) = self.0.get_mut(name) else { return };
        let EffectState::Reporting { fact, send_at: None, then } = effect.state else { return };
        effect.state = match (answer, then) {
            (ReportAnswer::Unreachable, _) => {
                let send_at = Some(effect.retry.next(now, settings));
                EffectState::Reporting { fact, send_at, then }
            }
            (ReportAnswer::Accepted, NextStep::End(end)) => EffectState::Ended(end),
            (ReportAnswer::Accepted, NextStep::RestartRequest) => {
                effect.intent_sent_at = None;
                effect.may_be_recorded = false;
                effect.retry = RetryPause::default();
                EffectState::Requested { not_before: now }
            }
            (
                ReportAnswer::Fenced | ReportAnswer::Refused | ReportAnswer::Denied,
                NextStep::End(end @ (EffectEnd::Cancelled | EffectEnd::IntentRefused)),
            ) => EffectState::Ended(end),
            (ReportAnswer::Fenced | ReportAnswer::Refused | ReportAnswer::Denied, _) => {
                EffectState::Ended(EffectEnd::ReportRefused)
            }
        };
    }
}

impl Effect {
    /// Returns the action that is due, and advances the state as if it had been started.
    fn next_action(&mut self, name: &str, context: EffectContext<'_>) -> Option<Action> {
        let EffectContext { now, claim, may_send } = context;
        let effect = name.to_owned();
        match self.state {
            EffectState::Requested { .. } | EffectState::Uncertain if !may_send => {
                self.state = self.not_sent(EffectEnd::Cancelled);
                self.next_action(name, context)
            }
            EffectState::Requested { not_before } => {
                if now < not_before || !claim.holds_for_effect(now, self.requested_at) {
                    return None;
                }
                if !self.terms.intent {
                    return Some(self.send(effect, now, claim.expires_at()));
                }
                if self.intent_sent_at.is_none() {
                    if self.intents == INTENTS_MAX {
                        self.state = EffectState::Ended(EffectEnd::TooLate);
                        return self.next_action(name, context);
                    }
                    self.intents += 1;
                    self.intent_sent_at = Some(now);
                }
                self.state = EffectState::Intending;
                Some(Action::RecordIntent { effect })
            }
            EffectState::Intended => {
                let window = self.intent_sent_at.unwrap_or(now) + self.terms.window;
                let before = window.min(claim.expires_at());
                if may_send && claim.is_certainly_held(now) && now < before {
                    return Some(self.send(effect, now, before));
                }
                self.state = match may_send {
                    true => self.restart_request(),
                    false => self.not_sent(EffectEnd::Cancelled),
                };
                self.next_action(name, context)
            }
            EffectState::Uncertain => {
                self.state = EffectState::Checking;
                Some(Action::CheckEffect { effect })
            }
            EffectState::Reporting { fact, send_at: Some(at), then } if at <= now => {
                self.state = EffectState::Reporting { fact, send_at: None, then };
                Some(Action::ReportEffect { effect, fact })
            }
            EffectState::Ended(end) => Some(Action::EndEffect { effect, end }),
            EffectState::Intending
            | EffectState::Checking
            | EffectState::Sending { .. }
            | EffectState::Reporting { .. } => None,
        }
    }

    fn send(&mut self, effect: String, now: Duration, before: Duration) -> Action {
        self.state = EffectState::Sending { until: now + self.terms.request_timeout };
        Action::SendEffect { effect, before }
    }

    /// Ends an unsent effect, after reporting it as not sent if its intent may have been recorded.
    fn not_sent(&self, end: EffectEnd) -> EffectState {
        match self.may_be_recorded {
            true => reporting(EffectFact::NotSent, NextStep::End(end)),
            false => EffectState::Ended(end),
        }
    }

    /// Restarts an effect that missed its send window.
    fn restart_request(&self) -> EffectState {
        match self.terms.intent {
            true => reporting(EffectFact::NotSent, NextStep::RestartRequest),
            false => EffectState::Requested { not_before: Duration::ZERO },
        }
    }
}

fn reporting(fact: EffectFact, then: NextStep) -> EffectState {
    EffectState::Reporting { fact, send_at: Some(Duration::ZERO), then }
}
