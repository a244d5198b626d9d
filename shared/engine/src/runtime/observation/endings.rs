//! Finds the attempts, steps and tasks that a commit ends. It reads only the lane's view.

use standfast_domain::ids::{StepId, WorkerId};
use standfast_domain::state::event::{Change, Event, Suspension};
use standfast_domain::state::record::{
    Definition, Key, Phase, Record, StepState, StepStatus, TaskOutcome,
};
use standfast_domain::state::view::View;
use standfast_domain::time::Time;

use super::AttributeValue;
use super::trace::SpanKey;

/// An attempt, hold, step or task that has ended.
#[derive(Debug)]
pub(crate) enum Ending {
    Span(SpanDraft),
    /// The step of a function. Its record holds only its last progress, so its start is looked up.
    Function(SpanDraft),
    Task(TaskEnding),
}

/// A span without its task's trace.
#[derive(Debug)]
pub(crate) struct SpanDraft {
    pub key: SpanKey,
    pub parent: SpanKey,
    pub name: String,
    pub start: Time,
    pub end: Time,
    pub attributes: Vec<(&'static str, AttributeValue)>,
    pub error: Option<String>,
}

#[derive(Debug)]
pub(crate) struct TaskEnding {
    pub outcome: TaskOutcome,
    pub at: Time,
    /// The number of the `task_ended` event.
    pub sequence: u64,
    pub round: u32,
    /// A cancellation or failure does not write the steps that it leaves open.
    pub has_open_steps: bool,
    pub cost_usd_micros: u64,
}

/// The common fields of the events that end an attempt.
pub(super) struct EndedAttempt<'a> {
    pub step: &'a StepId,
    attempt: u32,
    worker: &'a WorkerId,
    pub started_at: Time,
    pub outcome: &'static str,
}

impl<'a> EndedAttempt<'a> {
    pub fn of(change: &'a Change) -> Option<Self> {
        let (step, &attempt, worker, &started_at, outcome) = match change {
            Change::StepSucceeded { step, attempt, worker, started_at, .. } => {
                (step, attempt, worker, started_at, "succeeded")
            }
            Change::AttemptFailed { step, attempt, worker, started_at, charged, .. } => {
                (step, attempt, worker, started_at, if *charged { "failed" } else { "interrupted" })
            }
            Change::FunctionSuspended(Suspension { step, attempt, worker, started_at, .. }) => {
                (step, attempt, worker, started_at, "suspended")
            }
            _ => return None,
        };
        Some(Self { step, attempt, worker, started_at, outcome })
    }
}

pub(crate) fn text(name: &'static str, value: impl ToString) -> (&'static str, AttributeValue) {
    (name, AttributeValue::Text(value.to_string()))
}

pub(crate) fn number(name: &'static str, value: u64) -> (&'static str, AttributeValue) {
    (name, AttributeValue::Number(i64::try_from(value).unwrap_or(i64::MAX)))
}

pub(super) fn of_commit(view: &View, events: &[Event]) -> Vec<Ending> {
    // Claims and heartbeats end nothing.
    let Some(last) = events.iter().rfind(|event| event.change.is_logged()) else {
        return Vec::new();
    };
    let mut endings = Vec::from_iter(events.iter().filter_map(|it| attempt_ending(view, it)));
    // The end of the task has already ended its open steps.
    let had_ended = view.changes().any(|(_, before, _)| {
        matches!(before, Some(Record::Header(it)) if matches!(it.phase, Phase::Ended { .. }))
    });
    for change in view.changes() {
        let (Key::Step(step), Some(Record::Step(before)), Some(Record::Step(after))) = change
        else {
            continue;
        };
        if before.status.settled_at().is_some() || had_ended {
            continue;
        }
        endings.extend(match (before.round == after.round, after.status.settled_at()) {
            (true, Some(end)) => settled_step(view, step, before, after, end),
            (true, None) => ended_hold(view, step, before, after, last.at),
            (false, _) => step_ending(view, step, before, "superseded", last.at),
        });
    }
    endings.extend(events.iter().filter_map(|event| task_ending(view, event)));
    endings
}

fn attempt_ending(view: &View, event: &Event) -> Option<Ending> {
    let EndedAttempt { step, attempt, worker, started_at, outcome } =
        EndedAttempt::of(&event.change)?;
    let definition = view.definition(step).ok()?;
    // A failure can open the next round in the same commit.
    let round_before = view.changes().find_map(|change| match change {
        (Key::Step(changed), Some(Record::Step(before)), _) if changed == step => {
            Some(before.round)
        }
        _ => None,
    });
    let round = round_before.or_else(|| Some(view.step(step).ok()?.round))?;
    let mut attributes = step_attributes(definition, outcome);
    attributes.push(number("standfast.attempt", attempt.into()));
    attributes.push(text("standfast.worker", worker));
    if let Change::StepSucceeded { cost_usd_micros: cost @ 1.., .. }
    | Change::AttemptFailed { cost_usd_micros: cost @ 1.., .. } = &event.change
    {
        attributes.push(number("standfast.cost_usd_micros", *cost));
    }
    let mut error_type = None;
    if let Change::AttemptFailed { class, error, charged, .. } = &event.change {
        attributes.push(text("standfast.failure_class", class.as_str()));
        let exception = error.as_ref().and_then(|error| error.type_name.as_deref());
        error_type = charged.then(|| exception.unwrap_or(class.as_str()).to_owned());
    }
    Some(Ending::Span(SpanDraft {
        key: SpanKey::Attempt(step.clone(), attempt),
        parent: SpanKey::Step(step.clone(), round),
        name: format!("attempt {}", definition.plan.uses.as_str()),
        start: started_at,
        end: event.at,
        attributes,
        error: error_type,
    }))
}

fn settled_step(
    view: &View,
    step: &StepId,
    before: &StepState,
    after: &StepState,
    end: Time,
) -> Option<Ending> {
    let (outcome, error) = match &after.status {
        StepStatus::Succeeded { .. } => ("succeeded", None),
        StepStatus::Failed { class, .. } => {
            ("failed", Some(class.map_or("failed", |it| it.as_str())))
        }
        _ => ("skipped", None),
    };
    let mut ending = step_ending(view, step, before, outcome, end)?;
    if let Ending::Span(draft) | Ending::Function(draft) = &mut ending {
        draft.error = error.map(str::to_owned);
    }
    Some(ending)
}

/// Returns a span for a hold after which the step continues, such as an approval before a payment.
/// The step's own span may start only afterwards, so they are siblings.
fn ended_hold(
    view: &View,
    step: &StepId,
    before: &StepState,
    after: &StepState,
    end: Time,
) -> Option<Ending> {
    let StepStatus::Held { hold } = &before.status else { return None };
    if matches!(&after.status, StepStatus::Held { hold: next } if next.since == hold.since) {
        return None;
    }
    let definition = view.definition(step).ok()?;
    Some(Ending::Span(SpanDraft {
        key: SpanKey::Hold(step.clone(), hold.since),
        parent: parent_of(view, definition)?,
        name: format!("hold {}", hold.reason),
        start: hold.since,
        end,
        attributes: step_attributes(definition, "released"),
        error: None,
    }))
}

/// A call can outlive the attempt that made it, so its parent is the function's step.
fn parent_of(view: &View, definition: &Definition) -> Option<SpanKey> {
    Some(match definition.called_by() {
        Some(function) => SpanKey::Step(function.clone(), view.step(function).ok()?.round),
        None => SpanKey::Task,
    })
}

/// Ends a step, given its last open state. Returns `None` if it had not started.
pub(crate) fn step_ending(
    view: &View,
    step: &StepId,
    state: &StepState,
    outcome: &'static str,
    end: Time,
) -> Option<Ending> {
    let (start, definition) = (started_at(state)?, view.definition(step).ok()?);
    let parent = parent_of(view, definition)?;
    // The IDs of added steps are numbered, and span names should be few.
    let label = match definition.added_by {
        Some(_) => definition.plan.uses.as_str(),
        None => step.as_str(),
    };
    let mut attributes = step_attributes(definition, outcome);
    attributes.push(number("standfast.round", state.round.into()));
    let (key, name) = (SpanKey::Step(step.clone(), state.round), format!("step {label}"));
    let draft = SpanDraft { key, parent, name, start, end, attributes, error: None };
    let is_first = definition.needs_count == 0 && definition.added_by.is_none();
    Some(match view.header() {
        _ if state.function.is_none() => Ending::Span(draft),
        Ok(header) if is_first && state.round == 1 && !definition.finally => {
            Ending::Span(SpanDraft { start: header.created_at, ..draft })
        }
        _ => Ending::Function(draft),
    })
}

/// Returns when a step first became ready or began to wait in its current round.
pub(crate) fn started_at(state: &StepState) -> Option<Time> {
    let since = match &state.status {
        StepStatus::Ready { since, .. } => Some(*since),
        StepStatus::Held { hold } => Some(hold.since),
        _ => None,
    };
    state.first_ready_at.into_iter().chain(since).min()
}

fn step_attributes(
    definition: &Definition,
    outcome: &'static str,
) -> Vec<(&'static str, AttributeValue)> {
    vec![
        text("standfast.step.id", &definition.plan.id),
        text("standfast.handler", definition.plan.uses.as_str()),
        text("standfast.queue", &definition.plan.queue),
        text("standfast.outcome", outcome),
    ]
}

fn task_ending(view: &View, event: &Event) -> Option<Ending> {
    let Change::TaskEnded { ending, .. } = &event.change else { return None };
    let header = view.header().ok()?;
    Some(Ending::Task(TaskEnding {
        outcome: *ending,
        at: event.at,
        sequence: event.sequence,
        round: header.round,
        has_open_steps: header.open + header.finally_open + header.undo_open > 0,
        cost_usd_micros: header.cost_usd_micros,
    }))
}
