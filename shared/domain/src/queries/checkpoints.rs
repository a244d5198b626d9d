//! Derives checkpoints from the log. There is one after every planned or added step that settled.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::StepId;
use crate::state::event::{ArtifactSummary, Change, Event, Inheriting, SettledState};
use crate::state::record::{Meta, StepGroup};

/// A position in the log, with the counts up to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The number of the next event.
    pub event: u64,
    /// The last round that was opened.
    pub round: u32,
    /// The number of confirmed effects.
    pub effects: u64,
}

impl LogPosition {
    /// Encodes the position for a cursor.
    pub fn write(self) -> String {
        format!("{}.{}.{}", self.event, self.round, self.effects)
    }

    /// Decodes a position.
    pub fn read(text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, '.');
        let (event, round) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some(Self { event, round, effects: parts.next()?.parse().ok()? })
    }

    /// Advances past an event.
    pub fn pass(&mut self, event: &Event) {
        self.event = event.sequence + 1;
        match &event.change {
            Change::EffectConfirmed { .. } => self.effects += 1,
            Change::RoundOpened { round, .. } | Change::StepsRepeated { round, .. } => {
                self.round = *round;
            }
            Change::TaskRewound(rewinding) => self.round = rewinding.round,
            _ => {}
        }
    }
}

/// The step after which a checkpoint lies.
pub struct SettledStep<'a> {
    pub step: &'a StepId,
    /// How it settled.
    pub state: SettledState,
    /// The checkpoint's name.
    pub name: Option<&'a str>,
    /// The artifacts that the step produced.
    pub artifacts: &'a [ArtifactSummary],
}

/// Returns the checkpoint that an event creates. Undo and `finally` steps create none. `timers` has
/// the checkpoint names of timer steps, which their events lack.
pub fn settled<'a>(
    meta: &Meta,
    event: &'a Event,
    timers: &'a BTreeMap<StepId, String>,
) -> Option<SettledStep<'a>> {
    let (step, state, name) = match &event.change {
        Change::StepSucceeded { step, checkpoint, .. }
        | Change::ChildrenJoined { step, checkpoint, .. }
        | Change::StepAnswered { step, checkpoint, .. } => {
            (step, SettledState::Succeeded, checkpoint.as_deref())
        }
        Change::TimerFired { step } => {
            (step, SettledState::Succeeded, timers.get(step).map(String::as_str))
        }
        Change::StepInherited(Inheriting { step, settled: Some(state), checkpoint, .. }) => {
            (step, *state, checkpoint.as_deref())
        }
        Change::StepFailed { step, .. } => (step, SettledState::Failed, None),
        Change::StepSkipped { step, .. } => (step, SettledState::Skipped, None),
        _ => return None,
    };
    let artifacts = match &event.change {
        Change::StepSucceeded { artifacts, .. }
        | Change::StepInherited(Inheriting { artifacts, .. }) => artifacts.as_slice(),
        _ => &[],
    };
    let is_main = meta.step_group(step) == StepGroup::Main;
    is_main.then_some(SettledStep { step, state, name, artifacts })
}

/// Returns true if an event shows how the task continued after a checkpoint.
pub fn moves_task(change: &Change) -> bool {
    matches!(
        change,
        Change::StepReady { .. }
            | Change::StepHeld { .. }
            | Change::PeopleAsked { .. }
            | Change::ChildrenPlanned { .. }
            | Change::RoundOpened { .. }
            | Change::TaskRewound(_)
            | Change::TaskHeld { .. }
            | Change::StopRequested { .. }
            | Change::TaskFailing { .. }
            | Change::FinallyStarted { .. }
            | Change::TaskEnded { .. }
    )
}

/// A checkpoint that was found by its number or its name.
pub struct FoundCheckpoint {
    /// Its number.
    pub sequence: u64,
    /// The step that had settled.
    pub step: StepId,
    /// The steps of the plan that have settled since.
    pub settled_since: BTreeSet<StepId>,
}

/// Searches the log backwards for a checkpoint. Of several with one name, the latest is found.
pub struct CheckpointSearch<'a> {
    name: &'a str,
    or_step: bool,
    settled_since: BTreeSet<StepId>,
}

impl<'a> CheckpointSearch<'a> {
    /// Starts a search for a number or name. With `or_step`, a step ID also matches.
    pub fn new(name: &'a str, or_step: bool) -> Self {
        Self { name, or_step, settled_since: BTreeSet::new() }
    }

    /// Returns true if the checkpoint can be among the first `events` of the log.
    pub fn may_be_within(&self, events: u64) -> bool {
        events > 0 && self.name.parse::<u64>().ok().is_none_or(|sequence| sequence <= events)
    }

    /// Examines the next older checkpoint.
    pub fn visit(&mut self, event: &Event, settled: &SettledStep<'_>) -> Option<FoundCheckpoint> {
        let (sequence, step) = (event.sequence + 1, settled.step.clone());
        let is_match = match self.name.parse::<u64>() {
            Ok(wanted) => sequence == wanted,
            Err(_) => {
                settled.name == Some(self.name) || (self.or_step && step.as_str() == self.name)
            }
        };
        if !is_match {
            self.settled_since.insert(step);
            return None;
        }
        let settled_since = std::mem::take(&mut self.settled_since);
        Some(FoundCheckpoint { sequence, step, settled_since })
    }
}
