//! The outcome of a cancellation for each item.

use super::affected_steps::{AffectedSteps, AsOf, StepRecords};
use super::item::{ItemState, PlanItem, PlannedAction, StopSubject};
use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, TaskId};
use crate::state::hold::Hold;
use crate::state::outcome::FailureClass;
use crate::state::record::{
    Effect, EffectStatus, NotAppliedReason, Phase, StepGroup, StepStatus, Stop, StopMode,
};
use crate::state::view::View;
use crate::time::{Span, Time};

/// An item's outcome so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemOutcome {
    /// An effect that was confirmed before the cancellation, and is kept.
    Stays,
    /// An effect that was confirmed only after the cancellation was requested.
    ConfirmedLate,
    /// An effect that is now known not to have happened.
    NotApplied(NotAppliedReason),
    /// An uncertain effect that a later call has resent under its key.
    Resent,
    /// An effect that was undone.
    Undone,
    /// An effect whose undo is about to start, is running, or is being retried.
    Undoing,
    /// An effect whose undo is waiting for its turn.
    ToUndo,
    /// An effect whose undo is held for an operator.
    UndoHeld,
    /// An effect whose undo an operator skipped.
    LeftByAnswer,
    /// An effect whose attempt is still running.
    InFlight,
    /// An uncertain effect that an operator must resolve.
    NeedsAnswer,
    /// An effect that remains uncertain, but is safe to resend.
    StaysUncertain,
    /// A running attempt or `finally` step.
    Running,
    /// A step that never ran, or an attempt that was interrupted.
    Cancelled,
    /// An attempt or `finally` step that succeeded.
    Succeeded,
    /// An attempt or `finally` step that failed.
    Failed(Option<FailureClass>),
    /// A `finally` step that was skipped.
    Skipped,
    /// A hold or deadline that ended with the stop.
    Lapsed,
    /// A `finally` step that has not started.
    Waiting,
}

impl ItemOutcome {
    /// Returns the wire name. Where nothing has changed, it is the same as in the stop plan.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stays => PlannedAction::Stays.as_str(),
            Self::ConfirmedLate => "landed_late",
            Self::NotApplied(_) => "not_landed",
            Self::Resent => "resent",
            Self::Undone => "undone",
            Self::Undoing => "undoing",
            Self::ToUndo => "to_undo",
            Self::UndoHeld => "undo_held",
            Self::LeftByAnswer => "left",
            Self::InFlight => ItemState::InFlight.as_str(),
            Self::NeedsAnswer => PlannedAction::NeedsAnswer.as_str(),
            Self::StaysUncertain => PlannedAction::StaysUncertain.as_str(),
            Self::Running => ItemState::Running.as_str(),
            Self::Cancelled => "cancelled",
            Self::Succeeded => "succeeded",
            Self::Failed(_) => "failed",
            Self::Skipped => "skipped",
            Self::Lapsed => "lapsed",
            Self::Waiting => ItemState::Waiting.as_str(),
        }
    }
}

/// One item of a settlement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettledItem {
    /// The item and its planned action at the time of the cancellation request.
    pub item: PlanItem,
    pub outcome: ItemOutcome,
    /// When it reached the outcome, if that is recorded.
    pub at: Option<Time>,
    /// True if the item appeared only after the cancellation was requested.
    pub since_stop: bool,
    /// The hold that blocks the item or its undo, and the step that is held.
    pub hold: Option<(StepId, Hold)>,
    /// True if an attempt's worker reported a result after it had lost its claim.
    pub reported_late: bool,
}

/// The outcome of a cancellation so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settlement {
    /// The cancellation request.
    pub stop: Stop,
    /// The items of the last stop plan, and any that appeared later.
    pub items: Vec<SettledItem>,
    /// When the task ended. `None` while the cancellation is in progress.
    pub ended_at: Option<Time>,
    /// The open tasks that it has started detached. They keep running.
    pub detached: Vec<TaskId>,
    /// Whether the oldest generations of its chain have effects to undo that are not listed.
    pub omits_generations: bool,
}

impl Settlement {
    /// Returns the time from the cancellation request to the end of the task.
    pub fn duration(&self) -> Option<Span> {
        self.ended_at.map(|ended| ended.since(self.stop.at))
    }
}

/// Returns the outcome of a cancellation. Fails if records are missing or none was requested.
pub fn settlement(view: &View) -> Result<Settlement, DecideError> {
    let walk = super::affected_steps(view)?;
    let Some(stop) = walk.gate.stop.clone() else {
        return Err(CommandRejection::NotStopped.into());
    };
    let items = walk.items(AsOf::Stop, stop.mode);
    let settled = items.into_iter().map(|item| walk.settled(item));
    let ended_at = match walk.header.phase {
        Phase::Ended { at, .. } => Some(at),
        Phase::Main | Phase::Closing { .. } | Phase::Undoing { .. } | Phase::Finally { .. } => None,
    };
    Ok(Settlement {
        items: settled.collect(),
        stop,
        ended_at,
        detached: Vec::new(),
        omits_generations: false,
    })
}

impl AffectedSteps<'_> {
    pub(super) fn settled(&self, item: PlanItem) -> SettledItem {
        let seen = match &item.subject {
            StopSubject::Effect { step, .. }
            | StopSubject::Attempt { step, .. }
            | StopSubject::Step { step }
            | StopSubject::Finally { step } => self.find_step(step),
            StopSubject::Hold { .. } | StopSubject::Deadline => None,
        };
        let stopped_at = self.gate.stop.as_ref().map(|stop| stop.at);
        let ((outcome, at), late) = match (&item.subject, seen) {
            (StopSubject::Effect { name, generation, .. }, Some(seen)) => {
                let outcome = seen.effect_outcome(&item, name, *generation);
                (self.undo_outcome(&item.subject).unwrap_or(outcome), false)
            }
            (StopSubject::Attempt { .. }, Some(seen)) => {
                (seen.attempt_outcome(), seen.reported_late())
            }
            (StopSubject::Finally { .. }, Some(seen)) => (self.finally_outcome(seen), false),
            (StopSubject::Step { .. }, _) => ((ItemOutcome::Cancelled, stopped_at), false),
            (StopSubject::Hold { .. } | StopSubject::Deadline, _) => {
                ((ItemOutcome::Lapsed, stopped_at), false)
            }
            // A cleanup step that has yet to be added.
            (StopSubject::Finally { .. }, None) => ((ItemOutcome::Waiting, None), false),
            (StopSubject::Effect { .. } | StopSubject::Attempt { .. }, None) => {
                ((ItemOutcome::Cancelled, None), false)
            }
        };
        let since_stop = seen.is_some_and(|seen| {
            let had_ended = self.header.cleans_again || seen.state.is_some_and(|it| it.round > 1);
            seen.is_after_stop(&item.subject, had_ended)
        });
        let hold = self.held(&item.subject);
        SettledItem { item, outcome, at, since_stop, hold, reported_late: late }
    }

    /// Returns the outcome of an effect whose undo is planned or has started.
    fn undo_outcome(&self, subject: &StopSubject) -> Option<(ItemOutcome, Option<Time>)> {
        let (number, stop) = (self.confirmation(subject)?, self.gate.stop.as_ref()?);
        let run = subject.step()?.undo_run(number);
        let Some(run) = self.find_step(&run) else {
            let waits = stop.mode == StopMode::Undo && self.is_before_finally();
            return waits.then_some((ItemOutcome::ToUndo, None));
        };
        // A cancellation without `undo` aborts any undo that a rewind has started.
        let is_broken_off = stop.mode != StopMode::Undo && !self.is_before_finally();
        Some(match run.state.map(|state| &state.status) {
            Some(StepStatus::Succeeded { at }) => (ItemOutcome::Undone, Some(*at)),
            Some(StepStatus::Skipped { at, .. }) => (ItemOutcome::LeftByAnswer, Some(*at)),
            _ if is_broken_off => return None,
            Some(StepStatus::Held { hold }) => (ItemOutcome::UndoHeld, Some(hold.since)),
            Some(StepStatus::Failed { at, .. }) => (ItemOutcome::UndoHeld, Some(*at)),
            Some(StepStatus::Pending | StepStatus::Ready { .. } | StepStatus::Retrying { .. })
            | None => (ItemOutcome::Undoing, None),
        })
    }

    /// Finds the hold on an effect's undo or on a `finally` step.
    fn held(&self, subject: &StopSubject) -> Option<(StepId, Hold)> {
        let step = match subject {
            StopSubject::Effect { step, .. } => step.undo_run(self.confirmation(subject)?),
            StopSubject::Finally { step } => step.clone(),
            StopSubject::Attempt { .. }
            | StopSubject::Step { .. }
            | StopSubject::Hold { .. }
            | StopSubject::Deadline => return None,
        };
        match &self.find_step(&step)?.state?.status {
            StepStatus::Held { hold } if !matches!(self.header.phase, Phase::Ended { .. }) => {
                Some((step, (**hold).clone()))
            }
            StepStatus::Pending
            | StepStatus::Ready { .. }
            | StepStatus::Retrying { .. }
            | StepStatus::Held { .. }
            | StepStatus::Succeeded { .. }
            | StepStatus::Failed { .. }
            | StepStatus::Skipped { .. } => None,
        }
    }

    fn is_before_finally(&self) -> bool {
        match self.header.phase {
            Phase::Main | Phase::Closing { .. } | Phase::Undoing { .. } => true,
            Phase::Finally { .. } | Phase::Ended { .. } => false,
        }
    }

    fn finally_outcome(&self, seen: &StepRecords<'_>) -> (ItemOutcome, Option<Time>) {
        let ended = matches!(self.header.phase, Phase::Ended { .. });
        let Some(state) = seen.state else {
            let outcome = if ended { ItemOutcome::Cancelled } else { ItemOutcome::Waiting };
            return (outcome, None);
        };
        match &state.status {
            StepStatus::Succeeded { at } => (ItemOutcome::Succeeded, Some(*at)),
            StepStatus::Failed { at, class } => (ItemOutcome::Failed(*class), Some(*at)),
            StepStatus::Skipped { at, .. } => (ItemOutcome::Skipped, Some(*at)),
            StepStatus::Pending
            | StepStatus::Ready { .. }
            | StepStatus::Retrying { .. }
            | StepStatus::Held { .. }
                if ended =>
            {
                (ItemOutcome::Cancelled, None)
            }
            StepStatus::Ready { .. } if seen.claim.is_some() => (ItemOutcome::Running, None),
            StepStatus::Pending
            | StepStatus::Ready { .. }
            | StepStatus::Retrying { .. }
            | StepStatus::Held { .. } => (ItemOutcome::Waiting, None),
        }
    }
}

impl StepRecords<'_> {
    fn attempt_outcome(&self) -> (ItemOutcome, Option<Time>) {
        let (None, Some(state)) = (self.claim, self.state) else {
            return (ItemOutcome::Running, None);
        };
        let failed_in = state.failure.as_ref().map(|failure| failure.attempt);
        let last = state.last.as_ref().filter(|last| failed_in != Some(last.attempt));
        let ended_at = last.map(|last| last.ended_at);
        let outcome = match state.last_settled().0 {
            // A step that is being redone still shows the success of an earlier attempt.
            StepStatus::Succeeded { at } if ended_at == Some(*at) => ItemOutcome::Succeeded,
            StepStatus::Succeeded { .. }
            | StepStatus::Failed { .. }
            | StepStatus::Skipped { .. }
            | StepStatus::Pending
            | StepStatus::Ready { .. }
            | StepStatus::Retrying { .. }
            | StepStatus::Held { .. } => {
                let class = state.failure.as_ref().map(|failure| failure.class);
                match class {
                    None | Some(FailureClass::Cancelled) => ItemOutcome::Cancelled,
                    Some(
                        class @ (FailureClass::Retryable
                        | FailureClass::Permanent
                        | FailureClass::RateLimited
                        | FailureClass::Timeout
                        | FailureClass::Lost
                        | FailureClass::Rejected),
                    ) => ItemOutcome::Failed(Some(class)),
                }
            }
        };
        (outcome, ended_at)
    }

    fn reported_late(&self) -> bool {
        self.state.and_then(|state| state.last.as_ref()).is_some_and(|last| last.late)
    }

    fn effect_outcome(
        &self,
        item: &PlanItem,
        name: &str,
        generation: u32,
    ) -> (ItemOutcome, Option<Time>) {
        let effect = self.effects.and_then(|effects| effects.get(name));
        let Some(effect) = effect.filter(|it| it.sent_generation() == generation) else {
            return match item.state {
                ItemState::Confirmed => (ItemOutcome::Stays, None), // an earlier generation
                _ => self.claim_outcome(),
            };
        };
        match &effect.status {
            EffectStatus::Confirmed { at, .. } if effect.after_stop => {
                (ItemOutcome::ConfirmedLate, Some(*at))
            }
            EffectStatus::Confirmed { at, .. } => (ItemOutcome::Stays, Some(*at)),
            EffectStatus::NotApplied { at, .. } if effect.is_moved() => {
                (ItemOutcome::Resent, Some(*at))
            }
            EffectStatus::NotApplied { .. } if !effect.after_stop => self.claim_outcome(),
            EffectStatus::NotApplied { at, how } => (ItemOutcome::NotApplied(*how), Some(*at)),
            EffectStatus::Uncertain { since } if effect.class.needs_known_outcome() => {
                (ItemOutcome::NeedsAnswer, Some(*since))
            }
            EffectStatus::Uncertain { since } => (ItemOutcome::StaysUncertain, Some(*since)),
            EffectStatus::InFlight => (ItemOutcome::InFlight, None),
        }
    }

    /// Returns the outcome of an effect whose only intent was a claim. Without a ledger entry, the
    /// attempt is either still running or has reported that nothing was sent.
    fn claim_outcome(&self) -> (ItemOutcome, Option<Time>) {
        match self.claim {
            Some(_) => (ItemOutcome::InFlight, None),
            None => {
                let last = self.state.and_then(|state| state.last.as_ref());
                (ItemOutcome::NotApplied(NotAppliedReason::NotSent), last.map(|last| last.ended_at))
            }
        }
    }

    /// Returns true for an item that did not exist when the cancellation was requested. If the task
    /// had ended and was then rewound, its `finally` steps may have run before that.
    fn is_after_stop(&self, subject: &StopSubject, had_ended: bool) -> bool {
        let (name, generation) = match subject {
            StopSubject::Effect { name, generation, .. } => (name, generation),
            StopSubject::Step { .. } => return self.state.is_some_and(|state| state.after_stop),
            // A preview lists neither the calls of a cleanup step, nor one that may call nothing.
            StopSubject::Finally { step } => {
                let function = self.state.and_then(|state| state.function.as_deref());
                return step.is_cleanup() && !function.is_some_and(|it| it.has_cleanup_steps());
            }
            StopSubject::Attempt { .. } | StopSubject::Hold { .. } | StopSubject::Deadline => {
                return false;
            }
        };
        let effect = self.effects.and_then(|effects| effects.get(name));
        let is_latest = |effect: &&Effect| effect.sent_generation() == *generation;
        match self.definition.step_group() {
            StepGroup::Main => {
                effect.filter(is_latest).is_some_and(|effect| effect.intended_after_stop)
            }
            StepGroup::Undo => !self.undoes_for_rewind(),
            StepGroup::Finally if !had_ended => true,
            StepGroup::Finally => effect.is_none_or(|effect| {
                is_latest(&effect) && effect.after_stop && effect.uncertain_at_stop.is_none()
            }),
        }
    }
}
