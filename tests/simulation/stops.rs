//! Records the stop plan of each cancellation, and the settlement after each later commit.

use std::collections::{BTreeMap, BTreeSet};

use standfast_domain::commit::{Commit, Scope};
use standfast_domain::error::{CommandRejection, DecideError};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::queries::stop_plan::{
    self, ItemOutcome, ItemState, PlanItem, PlannedAction, SettledItem, Settlement, StopSubject,
};
use standfast_domain::state::event::{Change, Event, decode_event};
use standfast_domain::state::evolve::evolve;
use standfast_domain::state::invariants::Records;
use standfast_domain::state::record::{Key, Record, StopMode};
use standfast_domain::state::view::View;

use crate::records::{header, key_of, records};
use crate::state::{RecordedEvent, Simulation};

/// Steps of a task up to which each commit after a stop is looked at; of larger ones the first
/// and the last are.
const STEPS_MAX: u32 = 20;

/// The stops of a world.
#[derive(Default)]
pub struct StopRecorder {
    planned: BTreeMap<TaskId, Vec<PlanItem>>,
    pub faults: Vec<String>,
}

impl StopRecorder {
    /// Gives the items of the last plan before a task's stop.
    pub fn planned(&self, task: &TaskId) -> Option<Vec<PlanItem>> {
        self.planned.get(task).cloned()
    }
}

impl Simulation {
    /// Gives a task's records before a commit that would bring its stop.
    pub fn before_stop(&self, commit: &Commit) -> Option<Records> {
        let mark = b"\"stop_requested\"";
        let stops =
            commit.events.iter().any(|bytes| bytes.windows(mark.len()).any(|part| part == mark));
        let Scope::Task(task) = &commit.scope else { return None };
        stops.then(|| records(&self.store.contents(), task, &mut Vec::new()))
    }

    fn drained(&self, task: &TaskId) -> DrainedAttempts {
        let history = self.history.lock().unwrap();
        history.events.get(task).map(|events| drained(events)).unwrap_or_default()
    }

    /// Looks at a commit that was written: remembers the plan if it brought a stop; compares
    /// plan and settlement if that stop stands.
    pub fn check_settlement(&self, commit: &Commit, before: Option<Records>) {
        let Scope::Task(task) = &commit.scope else { return };
        let known = self.stops.lock().unwrap().planned(task);
        let asked = before.is_some();
        if known.is_none() && !asked {
            return;
        }
        let now = records(&self.store.contents(), task, &mut Vec::new());
        let mut faults = Vec::new();
        let planned = match (known, before) {
            (Some(items), _) => items,
            (None, Some(before)) => last_plan(task, commit, &before, &now, &mut faults),
            (None, None) => return,
        };
        let Some(header) = header(&now) else { return };
        if asked || header.steps <= STEPS_MAX {
            match compute_with_defaults(&mut view_of(task, &now), stop_plan::settlement) {
                Ok(settlement) => compare(&planned, &settlement, &self.drained(task), &mut faults),
                Err(refusal) => faults.push(format!("no settlement: {refusal}")),
            }
        }
        let mut stops = self.stops.lock().unwrap();
        stops.planned.insert(task.clone(), planned);
        stops.faults.extend(faults.into_iter().map(|fault| format!("{task}: {fault}")));
    }
}

/// Attempts that a drain let succeed.
pub type DrainedAttempts = BTreeSet<(StepId, u32)>;

/// Gives the attempts that succeeded while a drain stood, before a stronger stop came. Those that
/// were still running then are told to end, and none of them succeeds any more; but what has
/// succeeded stays so, whatever the stop that came to be the task's does with attempts.
pub fn drained(events: &[RecordedEvent]) -> DrainedAttempts {
    let mut drained = DrainedAttempts::new();
    let mut mode = None;
    for RecordedEvent { event, .. } in events {
        match &event.change {
            Change::StopRequested { mode: asked, .. }
            | Change::StopStrengthened { mode: asked, .. } => mode = Some(*asked),
            Change::StepSucceeded { step, attempt, .. } if mode == Some(StopMode::Drain) => {
                drained.insert((step.clone(), *attempt));
            }
            _ => {}
        }
    }
    drained
}

/// Gives the items of the plan as it was just before the stop, in the midst of its commit. A
/// stop that was asked for by a digest must have been asked for by this plan's.
fn last_plan(
    task: &TaskId,
    commit: &Commit,
    before: &Records,
    now: &Records,
    faults: &mut Vec<String>,
) -> Vec<PlanItem> {
    let mut view = view_of(task, before);
    for (key, record) in now.iter().filter(|(key, _)| key.is_immutable()) {
        view.load(key.clone(), Some(record.clone()), None);
    }
    let events = (commit.first_event..).zip(&commit.events);
    for (number, bytes) in events {
        let event = decode_event(number, bytes).expect("an event as it was encoded").event;
        if let Change::StopRequested { mode, plan_sha256, .. } = &event.change {
            claims_of_the_commit(&mut view, commit, before);
            let plan = compute_with_defaults(&mut view, |view| stop_plan::plan(view, *mode))
                .expect("it is stopped");
            if plan_sha256.as_ref().is_some_and(|digest| *digest != plan.digest) {
                faults.push(format!("was stopped by {plan_sha256:?} at {plan:#?}"));
            }
            return plan.items;
        }
        follow(&mut view, &event);
    }
    panic!("the commit brings a stop")
}

/// Claims are not logged: those that the same commit gives are found in what it writes.
fn claims_of_the_commit(view: &mut View, commit: &Commit, before: &Records) {
    for (field, bytes) in &commit.writes {
        let (Some(key @ Key::Claim(_)), Some(bytes)) = (key_of(field), bytes) else { continue };
        let Ok(Record::Claim(claim)) = Record::decode(&key, bytes) else { continue };
        let held = match before.get(&key) {
            Some(Record::Claim(held)) => held.attempt == claim.attempt,
            _ => false,
        };
        if !held {
            view.load(key, Some(Record::Claim(claim)), None);
        }
    }
}

fn follow(view: &mut View, event: &Event) {
    loop {
        let savepoint = view.savepoint();
        match evolve(view, event) {
            Ok(()) => return,
            Err(DecideError::Rejected(refusal)) => panic!("an event does not follow: {refusal}"),
            Err(DecideError::MissingRecords(keys)) => {
                view.rollback(savepoint);
                keys.into_iter().for_each(|key| view.load_absent(key));
            }
        }
    }
}

/// Makes a view of these records and no others.
fn view_of(task: &TaskId, records: &Records) -> View {
    let mut view = View::new(task.clone());
    for (key, record) in records {
        view.load(key.clone(), Some(record.clone()), None);
    }
    view
}

/// Computes over a view; what it does not know is absent.
fn compute_with_defaults<T>(
    view: &mut View,
    compute: impl Fn(&View) -> Result<T, DecideError>,
) -> Result<T, CommandRejection> {
    loop {
        match compute(view) {
            Ok(value) => return Ok(value),
            Err(DecideError::Rejected(refusal)) => return Err(refusal),
            Err(DecideError::MissingRecords(keys)) => {
                keys.into_iter().for_each(|key| view.load_absent(key))
            }
        }
    }
}

/// The settlement names each item of the plan once, doing what it did then, and nothing else but
/// what came later. After the end nothing is under way, and what was to be done was done.
pub fn compare(
    planned: &[PlanItem],
    settlement: &Settlement,
    drained: &DrainedAttempts,
    faults: &mut Vec<String>,
) {
    let wanted: BTreeMap<&StopSubject, ItemState> =
        planned.iter().map(|item| (&item.subject, item.state)).collect();
    if wanted.len() != planned.len() {
        faults.push(format!("the plan names an item twice: {planned:#?}"));
    }
    let mut found = BTreeSet::new();
    // The recorded plan has only the task's own items.
    for settled in settlement.items.iter().filter(|it| !it.since_stop && it.item.task.is_none()) {
        let subject = &settled.item.subject;
        if !found.insert(subject) {
            faults.push(format!("is settled twice: {subject:?}"));
        }
        match wanted.get(subject) {
            None => faults.push(format!("is settled and was not planned: {settled:?}")),
            Some(now) if *now != settled.item.state => {
                faults.push(format!("was planned as {now:?} and is settled as {settled:?}"));
            }
            Some(_) => {}
        }
    }
    for subject in wanted.keys().filter(|subject| !found.contains(*subject)) {
        faults.push(format!("was planned and is not settled: {subject:?}"));
    }
    if settlement.ended_at.is_some() {
        // What a drain let finish has finished, though a stronger stop came after it: its fate is
        // the one that the last stop has for attempts, what became of it is the truth.
        let finished = |settled: &SettledItem| match &settled.item.subject {
            StopSubject::Attempt { step, attempt } => {
                settled.item.action == PlannedAction::AskedToEnd
                    && settled.outcome == ItemOutcome::Succeeded
                    && drained.contains(&(step.clone(), *attempt))
            }
            _ => false,
        };
        let items = settlement.items.iter().filter(|settled| !finished(settled));
        let left = items.filter(|settled| !is_final(settled));
        faults.extend(left.map(|settled| format!("does not rest: {settled:?}")));
    }
}

fn is_final(settled: &SettledItem) -> bool {
    let became = settled.outcome;
    match settled.item.action {
        // An operator skipped the failed undo of an earlier rewind, so the effect stays.
        PlannedAction::Stays if became == ItemOutcome::LeftByAnswer => settled.item.undo.is_some(),
        PlannedAction::Undone { .. } => {
            matches!(
                became,
                ItemOutcome::Undone | ItemOutcome::LeftByAnswer | ItemOutcome::ConfirmedLate
            )
        }
        PlannedAction::AskedToEnd | PlannedAction::WillNotHappen => {
            became == ItemOutcome::Cancelled
        }
        PlannedAction::MayFinish => {
            matches!(
                became,
                ItemOutcome::Succeeded | ItemOutcome::Failed(_) | ItemOutcome::Cancelled
            )
        }
        PlannedAction::Stays => became == ItemOutcome::Stays,
        PlannedAction::MayBeUndone => {
            matches!(became, ItemOutcome::Stays | ItemOutcome::Undone | ItemOutcome::LeftByAnswer)
        }
        PlannedAction::Lapses => became == ItemOutcome::Lapsed,
        PlannedAction::Runs => matches!(
            became,
            ItemOutcome::Succeeded
                | ItemOutcome::Failed(_)
                | ItemOutcome::Skipped
                | ItemOutcome::Cancelled
        ),
        PlannedAction::MayBeConfirmed
        | PlannedAction::NeedsAnswer
        | PlannedAction::StaysUncertain => !matches!(
            became,
            ItemOutcome::InFlight
                | ItemOutcome::Undoing
                | ItemOutcome::ToUndo
                | ItemOutcome::UndoHeld
        ),
    }
}
