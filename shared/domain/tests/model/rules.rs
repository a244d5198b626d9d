//! Safety properties, checked after each commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use standfast_domain::ids::StepId;
use standfast_domain::state::event::{Change, Event};
use standfast_domain::state::index::{IndexEntry, TIMERS, WORK, entries};
use standfast_domain::state::invariants::violations;
use standfast_domain::state::ledger::{HELD_ENTRIES, LedgerKey};
use standfast_domain::state::record::{
    Key, NotAppliedReason, Phase, Record, StepGroup, StepStatus,
};

use super::effects;
use super::scenario::{ModelScenario, ObservedEvent};
use super::state::{ModelRecord, ModelState};

/// A rule, named after the property that states it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModelRule {
    /// Only the claimed attempt's outcome is accepted, and only in the task's current epoch.
    Fences,
    /// An attempt number starts at most once.
    Starts,
    /// A step that has settled does not start again in its round.
    Settled,
    /// No main step starts after a stop, or once the task is failing.
    Stops,
    /// An ended task no longer changes.
    Ends,
    /// The domain's own record invariants hold.
    Invariants,
    /// The indexes match the records.
    Indexes,
    /// The task can make progress.
    Movers,
    /// No effect is resent unless its class or an operator allows it.
    Sends,
    /// A confirmed effect stays confirmed.
    Receipts,
    /// Each confirmed effect is undone at most once, in reverse order.
    Undoes,
    /// Follow-up work is never rejected.
    FollowUps,
}

#[derive(Clone, Debug)]
pub struct RuleViolation {
    pub rule: ModelRule,
    pub why: String,
}

type RecordsBefore = Arc<BTreeMap<Key, Arc<ModelRecord>>>;

impl ModelScenario {
    /// Checks a commit that was just applied over the records `before`.
    pub fn check_commit(&self, state: &mut ModelState, before: &RecordsBefore, events: &[Event]) {
        let found = self.of_events(state, before, events).err().or_else(|| self.of_records(state));
        state.broken = state.broken.take().or(found);
    }

    fn of_events(
        &self,
        state: &mut ModelState,
        before: &RecordsBefore,
        events: &[Event],
    ) -> Result<(), RuleViolation> {
        let ended = matches!(before.get(&Key::Header).map(|kept| &kept.record),
            Some(Record::Header(header)) if matches!(header.phase, Phase::Ended { .. }));
        let taken_back = events.iter().any(|it| matches!(it.change, Change::TaskRewound(_)));
        if ended && taken_back {
            self.observe(ObservedEvent::Reopened);
        }
        let (ended, anew) = (ended && !taken_back, RecordsBefore::default());
        let mut before = before;
        for event in events {
            if let Change::TaskRewound(_) = event.change {
                before = &anew; // earlier records do not constrain events after a rewind
            }
            if ended && !is_late(&event.change) {
                return broken(ModelRule::Ends, format!("{:?}", event.change));
            }
            if ended && matches!(event.change, Change::EffectConfirmed { .. }) {
                self.observe(ObservedEvent::ConfirmedLate);
            }
            self.of_event(state, before, &event.change)?;
        }
        effects::confirmed_is_final(state)
    }

    fn of_event(
        &self,
        state: &mut ModelState,
        before: &RecordsBefore,
        change: &Change,
    ) -> Result<(), RuleViolation> {
        match change {
            Change::StepClaimed { step, claim } => {
                self.starts(before, step)?;
                unsettled(state, step, round(state, step), "is claimed")?;
                let attempt = (step.clone(), claim.attempt);
                if !Arc::make_mut(&mut state.started).insert(attempt) {
                    let why = format!("attempt {} of `{step}` starts again", claim.attempt);
                    return broken(ModelRule::Starts, why);
                }
                Ok(())
            }
            Change::StepReady { step, round, .. } => {
                self.starts(before, step)?;
                unsettled(state, step, *round, "becomes ready")
            }
            Change::AttemptFailed { step, attempt, .. } => fence(before, step, *attempt),
            Change::StepSucceeded { step, attempt, .. } => {
                fence(before, step, *attempt)?;
                if is_draining(before) {
                    self.observe(ObservedEvent::Drained);
                }
                settle(state, step)
            }
            Change::EffectIntended { step, intent, .. } if is_draining(before) => {
                fence(before, step, intent.attempt)
            }
            Change::EffectIntended { step, .. } => self.starts(before, step),
            Change::UndoAdded { confirmation: landing, .. } => undoes(state, *landing),
            Change::StopStrengthened { .. } => {
                self.observe(ObservedEvent::Strengthened);
                Ok(())
            }
            Change::TimerPostponed { .. } | Change::TimerSuspended { .. } => {
                self.observe(ObservedEvent::Postponed);
                Ok(())
            }
            Change::EffectConfirmed { step, generation, .. } => {
                effects::mark_confirmed(state, step, *generation)
            }
            Change::EffectReopened { step, .. }
            | Change::EffectNotApplied { step, how: NotAppliedReason::Answered, .. } => {
                effects::mark_resend_allowed(state, step);
                Ok(())
            }
            Change::StepFailed { step, .. }
            | Change::StepSkipped { step, .. }
            | Change::ChildrenJoined { step, .. }
            | Change::TimerFired { step } => settle(state, step),
            _ => Ok(()),
        }
    }

    /// Checks that no main step starts or becomes ready once the task is ending.
    fn starts(&self, before: &RecordsBefore, step: &StepId) -> Result<(), RuleViolation> {
        let stopped = match before.get(&Key::Gate).map(|kept| &kept.record) {
            Some(Record::Gate(gate)) => gate.closed || gate.stop.is_some(),
            _ => false,
        };
        let ending = match before.get(&Key::Header).map(|kept| &kept.record) {
            Some(Record::Header(header)) => header.phase != Phase::Main,
            _ => false,
        };
        match (stopped || ending) && !self.is_of_the_end(step) {
            true => broken(ModelRule::Stops, format!("`{step}` starts")),
            false => Ok(()),
        }
    }

    /// Checks the invariants that depend only on the store. Valid stores are cached by fingerprint.
    fn of_records(&self, state: &ModelState) -> Option<RuleViolation> {
        if self.valid_stores.lock().expect("not poisoned").contains(&state.stored()) {
            return None;
        }
        let found = self
            .indexes(state)
            .or_else(|| check_progress(state))
            .or_else(|| check_lease(state))
            .or_else(|| {
                let why = violations(&state.all()).into_iter().next()?;
                Some(RuleViolation { rule: ModelRule::Invariants, why })
            });
        if found.is_none() {
            self.valid_stores.lock().expect("not poisoned").insert(state.stored());
        }
        found
    }

    /// Checks that the indexes match the records. A ready step has no ready entry while it is
    /// claimed, or after its attempt ended in an ending task. An ended task may lack some entries.
    fn indexes(&self, state: &ModelState) -> Option<RuleViolation> {
        let mut wanted = BTreeSet::new();
        for (key, kept) in state.records.iter() {
            let claimed = match key {
                Key::Step(step) => state.records.contains_key(&Key::Claim(step.clone())),
                _ => false,
            };
            if let Key::Ledger(ledger, LedgerKey::Entry(entry)) = key {
                wanted.insert((
                    HELD_ENTRIES.to_owned(),
                    format!("{}|{ledger}|{}", self.task, entry.0),
                ));
            }
            let own = entries(&self.task, key, &kept.record).into_iter();
            wanted.extend(own.filter(|(index, _)| !claimed || !index.starts_with("ready:")));
        }
        if let Some(extra) = state.entries.difference(&wanted).next() {
            let why = format!("orphaned index entry: {extra:?}");
            return Some(RuleViolation { rule: ModelRule::Indexes, why });
        }
        let missing =
            wanted.difference(&state.entries).find(|entry| !self.may_be_missing(state, entry));
        let why = format!("an entry is missing: {:?}", missing?);
        Some(RuleViolation { rule: ModelRule::Indexes, why })
    }

    /// Returns true for entries that may be missing because their step will never start.
    fn may_be_missing(&self, state: &ModelState, (index, member): &IndexEntry) -> bool {
        let header = state.header();
        let starts = !matches!(header.phase, Phase::Closing { .. } | Phase::Ended { .. });
        let finally = &self.submission.plan.finally;
        let of_plan = !member.contains("~undo-")
            && !finally.iter().any(|step| member.ends_with(&format!("|{}", step.id)));
        let ready = index.starts_with("ready:");
        let of_the_end =
            index.starts_with("state:") || index == "tasks" || member.ends_with("|remove");
        let unstarted = ready && (!starts || (header.phase != Phase::Main && of_plan));
        unstarted || (header.state.is_final() && !of_the_end)
    }

    /// Returns true for `finally` steps and undos, which run while the task is ending.
    pub fn is_of_the_end(&self, step: &StepId) -> bool {
        self.is_finally(step) || step.undo_target().is_some()
    }

    pub fn is_finally(&self, step: &StepId) -> bool {
        self.submission.plan.finally.iter().any(|own| own.id == *step)
    }
}

/// Returns true if the task is stopped but its running attempts may finish.
fn is_draining(before: &RecordsBefore) -> bool {
    match before.get(&Key::Gate).map(|kept| &kept.record) {
        Some(Record::Gate(gate)) => gate.closed && !gate.cancels_attempts(),
        _ => false,
    }
}

/// Checks that an undo is the only one for its effect, and that all later effects have theirs.
fn undoes(state: &ModelState, landing: u32) -> Result<(), RuleViolation> {
    let begun = |number: u32| {
        let mut keys = state.records.keys();
        keys.any(|key| {
            matches!(key, Key::Definition(step)
            if step.undo_target().is_some_and(|(_, of)| of == number))
        })
    };
    let landed = state.records.keys().filter_map(|key| match key {
        Key::Confirmation(number) => Some(*number),
        _ => None,
    });
    let later = landed.filter(|number| *number > landing && !begun(*number)).max();
    let runs = state.records.keys().filter(|key| {
        matches!(key, Key::Definition(step)
        if step.undo_target().is_some_and(|(_, of)| of == landing))
    });
    match (later, runs.count()) {
        (None, 1) => Ok(()),
        (later, runs) => {
            let why = format!("effect {landing} is undone before {later:?}, {runs} runs");
            broken(ModelRule::Undoes, why)
        }
    }
}

/// Returns true for events that an ended task still accepts, such as effect outcomes and late
/// results.
fn is_late(change: &Change) -> bool {
    matches!(
        change,
        Change::IndexEntriesCleared
            | Change::LateResultRefused { .. }
            | Change::ResultSet(_)
            | Change::ResultRequested(_)
            | Change::ChildBlocked(_)
            | Change::EffectConfirmed { .. }
            | Change::EffectNotApplied { .. }
            | Change::HoldAnswered { .. }
    )
}

/// Checks that spent plus reserved amounts never exceed the lease's limits.
fn check_lease(state: &ModelState) -> Option<RuleViolation> {
    let Some(Record::Lease(lease)) = state.records.get(&Key::Lease).map(|kept| &kept.record) else {
        return None;
    };
    let mut limits = lease.terms.limits.iter();
    let (meter, _) = limits.find(|(meter, limit)| {
        let all = lease.spent.get(meter.as_str()) + lease.reserved.get(meter.as_str());
        limit.limit.is_some_and(|most| all > most)
    })?;
    let why = format!("more {meter} is spent and reserved than the lease allows");
    Some(RuleViolation { rule: ModelRule::Invariants, why })
}

/// Checks that an unfinished task has running, due, ready or follow-up work, or a hold that an
/// operator can resolve.
fn check_progress(state: &ModelState) -> Option<RuleViolation> {
    let header = state.header();
    if header.state.is_final() {
        return None;
    }
    let gate = state.gate();
    let wanted = |step: &StepId| match step.undo_target() {
        Some(_) => header.phase.allows(StepGroup::Undo),
        None => header.phase == Phase::Main,
    };
    let mut statuses = state.statuses();
    let ready = || state.entries.iter().any(|(index, _)| index.starts_with("ready:"));
    let moves = state.claims().next().is_some()
        || state.members(WORK).next().is_some()
        || state.members(TIMERS).next().is_some()
        || header.children_open > 0
        || gate.holds.iter().any(|hold| !hold.reason.answers().is_empty())
        || (gate.holds.is_empty() && ready())
        || statuses.any(|(step, status)| match status {
            StepStatus::Held { hold } => wanted(step) && !hold.reason.answers().is_empty(),
            _ => false,
        });
    let why = "no worker, timer, sweep or operator can advance the task".to_owned();
    (!moves).then_some(RuleViolation { rule: ModelRule::Movers, why })
}

/// Checks that only the claimed attempt ends, and only in the task's current epoch.
fn fence(before: &RecordsBefore, step: &StepId, attempt: u32) -> Result<(), RuleViolation> {
    let epoch = match before.get(&Key::Gate).map(|kept| &kept.record) {
        Some(Record::Gate(gate)) => gate.epoch,
        _ => 1,
    };
    match before.get(&Key::Claim(step.clone())).map(|kept| &kept.record) {
        Some(Record::Claim(claim)) if claim.attempt == attempt && claim.epoch == epoch => Ok(()),
        _ => {
            broken(ModelRule::Fences, format!("attempt {attempt} of `{step}` ends without a claim"))
        }
    }
}

fn settle(state: &mut ModelState, step: &StepId) -> Result<(), RuleViolation> {
    let settled = (step.clone(), round(state, step));
    match Arc::make_mut(&mut state.settled).insert(settled) {
        true => Ok(()),
        false => broken(ModelRule::Settled, format!("`{step}` settles twice")),
    }
}

fn unsettled(
    state: &ModelState,
    step: &StepId,
    round: u32,
    what: &str,
) -> Result<(), RuleViolation> {
    match state.settled.contains(&(step.clone(), round)) {
        true => broken(ModelRule::Settled, format!("`{step}` {what}")),
        false => Ok(()),
    }
}

fn round(state: &ModelState, step: &StepId) -> u32 {
    match state.get(&Key::Step(step.clone())) {
        Some(Record::Step(own)) => own.round,
        _ => 1,
    }
}

fn broken(rule: ModelRule, why: String) -> Result<(), RuleViolation> {
    Err(RuleViolation { rule, why })
}
