//! Side effects are undone once each, in reverse order, unless an operator keeps them.

use std::collections::BTreeSet;

use standfast_domain::ids::StepId;
use standfast_domain::state::event::{Change, TreeChange};
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::record::{SkipReason, StopMode, effect_key};

use super::TaskOracle;
use crate::external_system::ExternalSystem;
use crate::state::RecordedEvent;

/// What can be undone, as events tell of it.
#[derive(Default)]
struct UndoStack {
    /// All that have landed; the place is the number, less one.
    confirmed: Vec<(StepId, String, u32)>,
    /// Those whose undo has not begun, in the order of landing.
    not_undone: Vec<u32>,
    /// The undo that has begun and not ended.
    running_undo: Option<StepId>,
    /// Undos that rewinds have begun and that have not ended.
    of_rewinds: BTreeSet<StepId>,
    mode: Option<StopMode>,
    raised: bool,
    ended: bool,
    /// True if a person has just let what is held stand.
    skip_answered: bool,
}

impl UndoStack {
    /// Takes an event; gives what is wrong with it.
    fn apply_event(&mut self, change: &Change) -> Option<String> {
        match change {
            Change::StopRequested { mode, .. } | Change::StopStrengthened { mode, .. } => {
                self.mode = Some(*mode);
            }
            Change::TreeChanged(TreeChange::ReopenedForUndo { .. }) => {
                (self.mode, self.raised, self.ended) = (Some(StopMode::Undo), false, false);
            }
            Change::EpochRaised { .. } => self.raised = true,
            Change::TaskRewound(_) => (self.raised, self.ended) = (false, false),
            Change::HoldAnswered { reason, answer, .. } => {
                self.skip_answered = *reason == HoldReason::UndoFailed && *answer == Answer::Skip;
            }
            Change::UndoAdded { step, confirmation, by_rewind: true, .. } => {
                let before = self.not_undone.len();
                self.not_undone.retain(|number| number != confirmation);
                self.of_rewinds.insert(step.clone());
                let is_right = self.not_undone.len() < before && self.mode.is_none();
                return (!is_right).then(|| format!("`{step}` undoes what is not to be undone"));
            }
            Change::UndoAdded { step, confirmation, by_rewind: false, .. } => {
                return self.begin_undo(step, *confirmation);
            }
            Change::StepSucceeded { step, .. } if step.undo_target().is_some() => {
                return self.end_undo(step);
            }
            Change::StepSkipped { step, reason, .. } if step.undo_target().is_some() => {
                if !self.skip_answered || *reason != SkipReason::Answer {
                    return Some(format!("`{step}` was left out, and nobody said so"));
                }
                return self.end_undo(step);
            }
            Change::StepFailed { step, .. } if step.undo_target().is_some() => {
                return Some(format!("`{step}` failed, and nobody is asked"));
            }
            Change::FinallyStarted { .. } | Change::TaskEnded { .. } => {
                self.ended |= matches!(change, Change::TaskEnded { .. });
                let undoes = self.mode == Some(StopMode::Undo);
                let is_undoing = self.running_undo.is_some() || !self.of_rewinds.is_empty();
                if undoes && (!self.not_undone.is_empty() || is_undoing) {
                    return Some(format!("landings {:?} are not undone", self.not_undone));
                }
            }
            _ => {}
        }
        None
    }

    fn begin_undo(&mut self, step: &StepId, landing: u32) -> Option<String> {
        let last = self.not_undone.pop();
        let of = self.confirmed.get((landing as usize).wrapping_sub(1));
        let right =
            last == Some(landing) && of.map(|of| of.0.undo_run(landing)).as_ref() == Some(step);
        let before = self.running_undo.replace(step.clone());
        if !right || before.is_some() {
            return Some(format!("`{step}` begins where {last:?} is next, and {before:?} runs"));
        }
        let may = self.raised && !self.ended && self.mode == Some(StopMode::Undo);
        (!may).then(|| format!("`{step}` begins though nobody wants it"))
    }

    fn end_undo(&mut self, step: &StepId) -> Option<String> {
        if self.of_rewinds.remove(step) {
            return None;
        }
        let ran = self.running_undo.take();
        (ran.as_ref() != Some(step)).then(|| format!("`{step}` ends where {ran:?} ran"))
    }
}

impl TaskOracle<'_> {
    pub(super) fn undos(&mut self) {
        let mut pile = UndoStack::default();
        for RecordedEvent { event, .. } in self.events.clone() {
            if let Change::EffectConfirmed { step, name, generation, intent, .. } = &event.change
                && intent.as_ref().is_none_or(|it| !it.is_manual)
                && self.expectations.get(step.as_str()).is_some_and(|promise| promise.undo)
            {
                let place = (step.clone(), name.clone(), *generation);
                if pile.confirmed.contains(&place) {
                    self.fault(format!("{place:?} has landed twice"));
                }
                pile.confirmed.push(place);
                pile.not_undone.push(u32::try_from(pile.confirmed.len()).unwrap());
            }
            self.count_answers(&event.change);
            if let Some(fault) = pile.apply_event(&event.change) {
                self.fault(fault);
            }
        }
        self.undos_know_what_they_undo(&pile);
    }

    fn count_answers(&self, change: &Change) {
        if let Change::HoldAnswered { reason: HoldReason::UndoFailed, answer, .. } = change {
            self.world.trace.count(match answer {
                Answer::Retry => "undo tried anew by a person",
                _ => "undo left by a person",
            });
        }
    }

    /// Each run of an undo is given the receipt of what it undoes: what the outside gave for it.
    fn undos_know_what_they_undo(&mut self, pile: &UndoStack) {
        let all = self.world.external.sent();
        for start in self.starts.clone() {
            let Some((_, number)) = StepId::new(start.step.clone()).unwrap().undo_target() else {
                continue;
            };
            let Some((step, name, generation)) = pile.confirmed.get(number as usize - 1) else {
                self.fault(format!("`{}` undoes what has not landed", start.step));
                continue;
            };
            let right = effect_key(self.task, step, name, *generation);
            let given = ExternalSystem::request_of_receipt(&all, &start.seen["undone"]);
            let key = given.map(|sent| &sent.request.key);
            if key != Some(&right) {
                self.fault(format!("`{}` was given {}, not {right}", start.step, start.seen));
            }
        }
        let own = |step: &str| StepId::new(step).unwrap().undo_target().is_some();
        let sent = self.sent.iter().filter(|sent| own(&sent.request.step)).count();
        (0..sent).for_each(|_| self.world.trace.count("undo sent a request"));
    }
}
