//! Cancelled work never starts, commits respect the stop mode, and the settlement matches the stop
//! plan.

use std::collections::BTreeSet;

use standfast_domain::ids::StepId;
use standfast_domain::queries::stop_plan::{
    ItemOutcome, PlanItem, SettledItem, Settlement, StopSubject,
};
use standfast_domain::state::event::Change;
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::{MAIN_EFFECT, NotAppliedReason, StopMode};

use super::TaskOracle;
use crate::state::RecordedEvent;
use crate::stops::{compare, drained};

impl TaskOracle<'_> {
    pub(super) fn stops(&mut self) {
        self.nothing_starts_after_a_stop();
        self.nothing_is_committed_after_a_stop();
        self.attempts_end_once();
        self.attempt_stops_were_requested();
    }

    /// True for what a stop or a failure of the task ends: neither cleans up nor undoes.
    fn is_stoppable(&self, step: &StepId) -> bool {
        let finally = self.expectations.get(step.as_str()).is_some_and(|promise| promise.finally);
        !finally && step.undo_target().is_none()
    }

    /// What ends the plan's steps is stored in one commit, and no claim of one is stored after.
    fn nothing_starts_after_a_stop(&mut self) {
        let ends = |change: &Change| {
            matches!(change, Change::StopRequested { .. } | Change::TaskFailing { .. })
        };
        for ((step, attempt), granted) in self.claims.clone() {
            if self.is_closed_at(granted.moment, ends) && self.is_stoppable(&step) {
                self.fault(format!("`{step}` attempt {attempt} was claimed after a stop"));
            }
        }
        for start in self.starts.clone() {
            let step = StepId::new(start.step.clone()).unwrap();
            let late = self.client_view.stop_acknowledged.is_some_and(|told| told < start.moment);
            if late && self.is_stoppable(&step) {
                self.world.trace.count("start under way at a stop");
            }
        }
    }

    /// A drain lets attempts succeed that ran already; a halt and an undo let nothing succeed.
    /// Nothing becomes ready, runs anew or passes a time under any; once the epoch has risen,
    /// no attempt of the plan ends.
    fn nothing_is_committed_after_a_stop(&mut self) {
        let (mut mode, mut raised) = (None, false);
        for RecordedEvent { event, .. } in self.events.clone() {
            match &event.change {
                Change::StopRequested { mode: asked, .. } => mode = Some(*asked),
                Change::StopStrengthened { mode: asked, .. } => {
                    if raised || mode.is_none_or(|known| known >= *asked) {
                        self.fault(format!("a stop with {mode:?} was strengthened to {asked:?}"));
                    }
                    mode = Some(*asked);
                }
                Change::EpochRaised { .. } => raised = true,
                Change::TaskRewound(_) => raised = false,
                _ => {}
            }
            let Some(mode) = mode else { continue };
            let step = match &event.change {
                Change::StepSucceeded { step, .. } if raised || mode != StopMode::Drain => step,
                Change::AttemptFailed { step, .. } if raised => step,
                Change::StepReady { step, .. }
                | Change::RetryScheduled { step, .. }
                | Change::TimerFired { step }
                | Change::RoundOpened { by: step, .. } => step,
                _ => continue,
            };
            if self.is_stoppable(step) {
                let text = format!("`{step}` went on after a stop with {mode:?}: {event:?}");
                self.fault(text);
            }
        }
    }

    /// What is told of an attempt that has ended is not taken.
    fn attempts_end_once(&mut self) {
        let mut ended = BTreeSet::new();
        for RecordedEvent { event, .. } in self.events.clone() {
            let (Change::StepSucceeded { step, attempt, .. }
            | Change::AttemptFailed { step, attempt, .. }) = &event.change
            else {
                continue;
            };
            if !ended.insert((step.clone(), *attempt)) {
                self.fault(format!("attempt {attempt} of `{step}` has ended twice"));
            }
        }
    }

    fn attempt_stops_were_requested(&mut self) {
        for RecordedEvent { event, .. } in self.events.clone() {
            let Change::AttemptFailed { step, attempt, class, charged, message, .. } =
                &event.change
            else {
                continue;
            };
            if *class != FailureClass::Cancelled || !message.starts_with("stopped by ") {
                continue;
            }
            self.world.trace.count("attempt stopped");
            if *charged || !self.client_view.stopped_attempts.contains(&(step.clone(), *attempt)) {
                self.fault(format!("nobody wanted attempt {attempt} of `{step}` stopped so"));
            }
        }
    }

    /// The report after the end names what the last plan named, and nothing of it is uncertain
    /// that is known to have happened.
    pub fn settlement_matches_plan(&mut self, planned: &[PlanItem], settlement: &Settlement) {
        self.world.trace.count("settlement compared");
        let mut faults = Vec::new();
        compare(planned, settlement, &drained(&self.events), &mut faults);
        faults.into_iter().for_each(|fault| self.fault(fault));
        for settled in &settlement.items {
            let events = match &settled.item.task {
                Some(child) => self.world.history.lock().unwrap().events[child].clone(),
                None => self.events.clone(),
            };
            self.settlement_matches_events(settled, &events);
            let StopSubject::Effect { step, name, generation } = &settled.item.subject else {
                continue;
            };
            let known = events.iter().any(|seen| {
                matches!(&seen.event.change,
                    Change::EffectConfirmed { step: s, name: n, generation: g, .. }
                        if (s, n, g) == (step, name, generation))
            });
            let stands = matches!(
                settled.outcome,
                ItemOutcome::Stays
                    | ItemOutcome::ConfirmedLate
                    | ItemOutcome::Undone
                    | ItemOutcome::Undoing
                    | ItemOutcome::ToUndo
                    | ItemOutcome::UndoHeld
                    | ItemOutcome::LeftByAnswer
            );
            if known != stands {
                self.fault(format!("known to have landed: {known}, its report: {settled:?}"));
            }
        }
    }

    /// What the report says of an attempt, of a `finally` step, and of an effect that did not
    /// happen is what the log says.
    fn settlement_matches_events(&mut self, settled: &SettledItem, events: &[RecordedEvent]) {
        let logged = events
            .iter()
            .rev()
            .find_map(|seen| item_outcome(&settled.item.subject, &seen.event.change));
        let right = match (&settled.item.subject, logged) {
            (StopSubject::Attempt { .. }, logged) => logged == Some(settled.outcome),
            (StopSubject::Finally { .. }, logged) => {
                logged.unwrap_or(ItemOutcome::Cancelled) == settled.outcome
            }
            (_, Some(logged @ ItemOutcome::NotApplied(_))) => match settled.outcome {
                ItemOutcome::NotApplied(NotAppliedReason::NotSent)
                | ItemOutcome::Stays
                | ItemOutcome::Undone => true,
                became => became == logged,
            },
            _ => true,
        };
        if !right {
            self.fault(format!("the log says {logged:?}, the report {settled:?}"));
        }
    }
}

/// What an event says of what became of an item, if it speaks of that.
fn item_outcome(subject: &StopSubject, change: &Change) -> Option<ItemOutcome> {
    match (subject, change) {
        (
            StopSubject::Attempt { step, attempt },
            Change::StepSucceeded { step: of, attempt: n, .. },
        ) if of == step && n == attempt => Some(ItemOutcome::Succeeded),
        (
            StopSubject::Attempt { step, attempt },
            Change::AttemptFailed { step: of, attempt: n, class, .. },
        ) if of == step && n == attempt => match class {
            FailureClass::Cancelled => Some(ItemOutcome::Cancelled),
            class => Some(ItemOutcome::Failed(Some(*class))),
        },
        (
            StopSubject::Finally { step },
            Change::StepSucceeded { step: of, .. } | Change::TimerFired { step: of },
        ) if of == step => Some(ItemOutcome::Succeeded),
        (StopSubject::Finally { step }, Change::StepFailed { step: of, class, .. })
            if of == step =>
        {
            Some(ItemOutcome::Failed(Some(*class)))
        }
        (StopSubject::Finally { step }, Change::StepSkipped { step: of, .. }) if of == step => {
            Some(ItemOutcome::Skipped)
        }
        (
            StopSubject::Effect { step, name, generation },
            Change::EffectNotApplied { step: of, name: named, generation: n, how },
        ) if of == step && named == name && n == generation => Some(ItemOutcome::NotApplied(*how)),
        (
            StopSubject::Effect { step, name, .. },
            Change::EffectIntended { step: of, name: named, .. },
        ) if of == step && named == name => Some(ItemOutcome::InFlight),
        // A later attempt may have sent what an earlier one had not.
        (
            StopSubject::Effect { step, name, generation },
            Change::EffectUncertain { step: of, generation: n, .. },
        ) if of == step && name == MAIN_EFFECT && n == generation => {
            Some(ItemOutcome::StaysUncertain)
        }
        (
            StopSubject::Effect { step, name, generation },
            Change::EffectConfirmed { step: of, name: named, generation: n, .. },
        ) if of == step && named == name && n == generation => Some(ItemOutcome::ConfirmedLate),
        _ => None,
    }
}
