//! Stop plans and settlements over a whole life: what a plan's digest changes with and what not,
//! and that the last plan before a stop and the settlement after it name the same.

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

/// Steps of a task up to which each commit is looked at: a look reads all of them.
const STEPS_MAX: u32 = 60;

/// The items of the last plan before the stop, once it was asked for.
#[derive(Default)]
pub struct StopPlanChecker {
    items: Option<Vec<PlanItem>>,
    /// True once a stronger stop has taken the place of a weaker one.
    strengthened: bool,
}

/// A view of these records and no others.
pub fn view_of(task: &TaskId, records: &Records) -> View {
    let mut view = View::new(task.clone());
    for (key, record) in records {
        view.load(key.clone(), Some(record.clone()), None);
    }
    view
}

/// Computes over a view; what it does not know is absent.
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
    /// Looks at a commit that was applied over the records `before`.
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
                    evaluate_on(&mut view_of(task, now), settlement).expect("it was stopped");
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

/// The plan as it was in the midst of a commit, just before the stop.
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
    Some(planned(&mut view, StopMode::Halt).expect("it can be stopped").items)
}

fn over_mut(view: &mut View, change: impl Fn(&mut View) -> Result<(), DecideError>) {
    loop {
        let savepoint = view.savepoint();
        match change(view) {
            Ok(()) => return,
            Err(DecideError::Rejected(refusal)) => panic!("an event does not follow: {refusal}"),
            Err(DecideError::MissingRecords(keys)) => {
                view.rollback(savepoint);
                keys.into_iter().for_each(|key| view.load_absent(key));
            }
        }
    }
}

/// The settlement names each item of the plan, and nothing else but what came later.
fn same_items(items: &[PlanItem], came_to: &Settlement) {
    let planned: BTreeSet<&StopSubject> = items.iter().map(|item| &item.subject).collect();
    assert_eq!(planned.len(), items.len(), "an item is named twice: {items:#?}");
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
        assert_eq!(was, Some(settled.item.state), "it was something else: {settled:#?}");
    }
}

/// After the end nothing is under way, and what was to be done with an item was done.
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
        // What a rewind had begun to undo may be undone all the same.
        PlannedAction::Stays => match settled.item.undo {
            Some(_) => matches!(
                settled.outcome,
                ItemOutcome::Stays | ItemOutcome::Undone | ItemOutcome::LeftByAnswer
            ),
            None => settled.outcome == ItemOutcome::Stays,
        },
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
    assert!(right, "it does not rest: {settled:#?}");
}

/// A digest changes with what changes an item, and with nothing else.
fn digests(task: &TaskId, before: &Records, now: &Records, events: &[Event]) {
    let was = planned(&mut view_of(task, before), StopMode::Halt);
    let is = planned(&mut view_of(task, now), StopMode::Halt);
    let (Ok(was), Ok(is)) = (was, is) else { return };
    let same = was.digest == is.digest;
    assert_eq!(same, was.items == is.items, "a digest is of its items: {events:#?}");
    let logged = events.iter().any(|event| event.change.is_logged());
    let claims = events.iter().any(|event| matches!(event.change, Change::StepClaimed { .. }));
    if !logged && !claims {
        assert!(same, "a heartbeat changes a plan: {events:#?}");
    }
    // What a rewind lets run again may be skipped again in the same commit.
    let goes_back = events
        .iter()
        .any(|event| matches!(event.change, Change::TaskRewound(_) | Change::StepsRewound(_)));
    if !goes_back && events.iter().any(|event| changes_items(event, before, now)) {
        assert!(!same, "a plan stays as it is: {events:#?}");
    }
}

/// True for what changes an item whatever else happens in its commit.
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
