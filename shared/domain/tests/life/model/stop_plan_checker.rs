//! Checks stop plans and settlements over a task's whole history: which events change a plan's
//! digest, and that the last plan before a stop has the same items as the settlement after it.

use std::collections::BTreeSet;

use standfast_domain::error::{CommandRejection, DecideError};
use standfast_domain::ids::TaskId;
use standfast_domain::queries::stop_plan::{
    ItemOutcome, PlanItem, PlannedAction, SettledItem, Settlement, StopPlan, StopSubject, plan,
    settlement,
};
use standfast_domain::state::event::{Change, Event};
use standfast_domain::state::evolve::evolve;
use standfast_domain::state::invariants::Records;
use standfast_domain::state::record::{Key, Phase, Record, StepGroup, StopMode};
use standfast_domain::state::view::View;

/// The largest task, in steps, whose commits are checked. Each check reads every step.
const STEPS_MAX: u32 = 60;

/// Holds the items of the last plan before the stop, once a stop was requested.
#[derive(Default)]
pub struct StopPlanChecker {
    items: Option<Vec<PlanItem>>,
    /// Whether a stronger stop has replaced a weaker one.
    strengthened: bool,
}

/// Builds a view of exactly these records.
pub fn view_of(task: &TaskId, records: &Records) -> View {
    let mut view = View::new(task.clone());
    for (key, record) in records {
        view.load(key.clone(), Some(record.clone()), None);
    }
    view
}

/// Runs `compute` on a view, treating missing records as absent.
pub fn evaluate_on<T>(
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

fn planned(view: &mut View, mode: StopMode) -> Result<StopPlan, CommandRejection> {
    evaluate_on(view, |view| plan(view, mode))
}

impl StopPlanChecker {
    /// Checks a commit that was applied over the records `before`.
    pub fn commit(&mut self, task: &TaskId, before: &Records, now: &Records, events: &[Event]) {
        let small = match before.get(&Key::Header) {
            Some(Record::Header(header)) => header.steps <= STEPS_MAX,
            _ => false,
        };
        if !small {
            return;
        }
        self.strengthened |=
            events.iter().any(|event| matches!(event.change, Change::StopStrengthened { .. }));
        let stop = events.iter().position(|event| is_stop(&event.change));
        if let (Some(place), None) = (stop, &self.items) {
            self.items = last_plan(task, before, now, &events[..place]);
        }
        match &self.items {
            None => digests(task, before, now, events),
            Some(items) => {
                let came_to =
                    evaluate_on(&mut view_of(task, now), settlement).expect("the task was stopped");
                same_items(items, &came_to);
                if came_to.ended_at.is_some() {
                    let finished = |settled: &SettledItem| {
                        // It drained before a stronger stop would have ended it.
                        let drained = matches!(
                            settled.outcome,
                            ItemOutcome::Succeeded | ItemOutcome::Failed(_)
                        );
                        drained && settled.item.action == PlannedAction::AskedToEnd
                    };
                    let items = came_to.items.iter();
                    items
                        .filter(|item| !(self.strengthened && finished(item)))
                        .for_each(assert_final);
                }
            }
        }
    }
}

fn is_stop(change: &Change) -> bool {
    matches!(change, Change::StopRequested { .. })
}

/// Returns the stop plan just before the stop, after the earlier `events` of the same commit.
fn last_plan(
    task: &TaskId,
    before: &Records,
    now: &Records,
    events: &[Event],
) -> Option<Vec<PlanItem>> {
    let mut view = view_of(task, before);
    for (key, record) in now.iter().filter(|(key, _)| key.is_immutable()) {
        view.load(key.clone(), Some(record.clone()), None);
    }
    for event in events {
        over_mut(&mut view, |view| evolve(view, event));
    }
    Some(planned(&mut view, StopMode::Halt).expect("the task can be stopped").items)
}

fn over_mut(view: &mut View, change: impl Fn(&mut View) -> Result<(), DecideError>) {
    loop {
        let savepoint = view.savepoint();
        match change(view) {
            Ok(()) => return,
            Err(DecideError::Rejected(refusal)) => panic!("replay rejected an event: {refusal}"),
            Err(DecideError::MissingRecords(keys)) => {
                view.rollback(savepoint);
                keys.into_iter().for_each(|key| view.load_absent(key));
            }
        }
    }
}

/// Checks that the settlement has exactly the plan's items, apart from those added after the stop.
fn same_items(items: &[PlanItem], came_to: &Settlement) {
    let planned: BTreeSet<&StopSubject> = items.iter().map(|item| &item.subject).collect();
    assert_eq!(planned.len(), items.len(), "duplicate item: {items:#?}");
    let settled = came_to.items.iter().filter(|settled| !settled.since_stop);
    let settled: Vec<&StopSubject> = settled.map(|settled| &settled.item.subject).collect();
    let named: BTreeSet<&StopSubject> = settled.iter().copied().collect();
    assert_eq!(named.len(), settled.len(), "an item is settled twice: {came_to:#?}");
    let (lost, new): (Vec<_>, Vec<_>) =
        (planned.difference(&named).collect(), named.difference(&planned).collect());
    assert!(lost.is_empty() && new.is_empty(), "lost {lost:?}, new {new:?}: {came_to:#?}");
    for settled in came_to.items.iter().filter(|settled| !settled.since_stop) {
        let was = items.iter().find(|item| item.subject == settled.item.subject);
        let was = was.map(|item| item.state);
        assert_eq!(was, Some(settled.item.state), "the item's state changed: {settled:#?}");
    }
}

/// Checks that an item of an ended task has a final outcome that matches its planned action.
fn assert_final(settled: &SettledItem) {
    let right = match settled.item.action {
        PlannedAction::Undone { .. } => {
            matches!(
                settled.outcome,
                ItemOutcome::Undone | ItemOutcome::LeftByAnswer | ItemOutcome::ConfirmedLate
            )
        }
        PlannedAction::AskedToEnd | PlannedAction::WillNotHappen => {
            settled.outcome == ItemOutcome::Cancelled
        }
        PlannedAction::MayFinish => {
            matches!(
                settled.outcome,
                ItemOutcome::Succeeded | ItemOutcome::Failed(_) | ItemOutcome::Cancelled
            )
        }
        // An operator may have skipped the failed undo of an earlier rewind.
        PlannedAction::Stays => {
            settled.outcome == ItemOutcome::Stays
                || (settled.outcome == ItemOutcome::LeftByAnswer && settled.item.undo.is_some())
        }
        PlannedAction::MayBeUndone => matches!(
            settled.outcome,
            ItemOutcome::Stays | ItemOutcome::Undone | ItemOutcome::LeftByAnswer
        ),
        PlannedAction::Lapses => settled.outcome == ItemOutcome::Lapsed,
        PlannedAction::Runs => matches!(
            settled.outcome,
            ItemOutcome::Succeeded
                | ItemOutcome::Failed(_)
                | ItemOutcome::Skipped
                | ItemOutcome::Cancelled
        ),
        PlannedAction::MayBeConfirmed
        | PlannedAction::NeedsAnswer
        | PlannedAction::StaysUncertain => !matches!(
            settled.outcome,
            ItemOutcome::InFlight
                | ItemOutcome::Undoing
                | ItemOutcome::ToUndo
                | ItemOutcome::UndoHeld
        ),
    };
    assert!(right, "unexpected final outcome: {settled:#?}");
}

/// Checks that the digest changes if and only if the items change.
fn digests(task: &TaskId, before: &Records, now: &Records, events: &[Event]) {
    let was = planned(&mut view_of(task, before), StopMode::Halt);
    let is = planned(&mut view_of(task, now), StopMode::Halt);
    let (Ok(was), Ok(is)) = (was, is) else { return };
    let same = was.digest == is.digest;
    assert_eq!(same, was.items == is.items, "digest and items disagree: {events:#?}");
    let logged = events.iter().any(|event| event.change.is_logged());
    let claims = events.iter().any(|event| matches!(event.change, Change::StepClaimed { .. }));
    if !logged && !claims {
        assert!(same, "a heartbeat changes a plan: {events:#?}");
    }
    // A reopened step may be skipped again, or answered by its receipt, in the same commit.
    let has = |is: fn(&Change) -> bool| events.iter().any(|event| is(&event.change));
    let goes_back = has(|it| matches!(it, Change::TaskRewound(_) | Change::StepsRewound(_)))
        || (has(|it| matches!(it, Change::StepsRepeated { .. }))
            && has(|it| matches!(it, Change::ReceiptReused { .. })));
    if !goes_back && events.iter().any(|event| changes_items(event, before, now)) {
        assert!(!same, "the digest did not change: {events:#?}");
    }
}

/// Returns true if the event changes an item, regardless of the rest of its commit.
fn changes_items(event: &Event, before: &Records, now: &Records) -> bool {
    let Some(Record::Header(header)) = now.get(&Key::Header) else { return false };
    let of_plan = |step| match now.get(&Key::Definition(step)) {
        Some(Record::Definition(definition)) => definition.step_group() == StepGroup::Main,
        _ => false,
    };
    match &event.change {
        Change::StepReady { step, .. }
        | Change::StepSkipped { step, .. }
        | Change::StepSucceeded { step, .. }
        | Change::AttemptFailed { step, .. }
        | Change::RetryScheduled { step, .. }
        | Change::TimerFired { step } => header.phase == Phase::Main && of_plan(step.clone()),
        Change::StepClaimed { step, .. } => {
            let key = Key::Claim(step.clone());
            before.get(&key).is_none() && now.get(&key).is_some() && of_plan(step.clone())
        }
        Change::EffectConfirmed { step, .. } => of_plan(step.clone()),
        _ => false,
    }
}
