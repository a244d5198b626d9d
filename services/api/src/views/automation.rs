//! Renders schedules and triggers.

use serde_json::{Value, json};
use standfast_domain::schedule::{Recurrence, RunOutcome, Schedule};
use standfast_domain::time::Time;
use standfast_engine::commands::automation::Trigger;
use standfast_protocol::schedules::{ScheduleView, ScheduledRun};
use standfast_protocol::triggers::TriggerView;

use super::text::plain;

/// The number of upcoming run times in a view.
const NEXT_RUNS: usize = 5;

pub(crate) fn schedule(schedule: &Schedule) -> ScheduleView {
    let (mut view, spec) = (ScheduleView::default(), &schedule.spec);
    let word = |value: Value| value.as_str().map(str::to_owned);
    let definition = &mut view.definition;
    match &spec.timing.recurrence {
        Recurrence::Cron(text) => definition.cron = Some(text.clone()),
        Recurrence::Every(interval) => definition.every = Some(interval.to_string()),
    }
    definition.timezone = Some(spec.timing.timezone.clone());
    (definition.overlap, definition.catch_up) =
        (word(json!(spec.overlap)), word(json!(spec.catch_up)));
    definition.jitter = (spec.jitter.0 > 0).then(|| spec.jitter.to_string());
    (definition.plan, definition.input) =
        (Some(spec.target.plan.clone()), spec.target.input.clone());
    view.name.clone_from(&schedule.name);
    view.starts = spec.target.name().to_owned();
    (view.created_by, view.paused) = (schedule.creator.principal.to_string(), schedule.paused);
    if let (Ok(calendar), Some(next)) = (spec.timing.calendar(), schedule.next) {
        let slots = [next].into_iter().chain(calendar.slots_after(next));
        view.next_runs = slots.take(NEXT_RUNS).map(|slot| calendar.format(slot)).collect();
    }
    view.last_run = schedule.last.as_ref().map(|(slot, outcome)| run(schedule, *slot, outcome));
    view
}

pub(crate) fn run(schedule: &Schedule, slot: Time, outcome: &RunOutcome) -> ScheduledRun {
    let mut view = ScheduledRun::default();
    view.time =
        schedule.spec.timing.calendar().map_or_else(|_| slot.rfc3339(), |it| it.format(slot));
    let (word, task, error) = match outcome {
        RunOutcome::Started(task) => ("started", Some(task.to_string()), None),
        RunOutcome::Skipped(task) => ("skipped", Some(task.to_string()), None),
        RunOutcome::Failed(error) => ("failed", None, Some(plain(error))),
    };
    (view.outcome, view.task, view.error) = (word.to_owned(), task, error);
    view
}

pub(crate) fn trigger(name: &str, Trigger { spec, creator }: &Trigger) -> TriggerView {
    let mut view = TriggerView::default();
    let definition = &mut view.definition;
    (definition.exchange, definition.routing_key) =
        (spec.exchange.clone(), spec.routing_key.clone());
    (definition.filter, definition.key) = (spec.filter.clone(), spec.key.clone());
    (definition.plan, definition.input) =
        (Some(spec.target.plan.clone()), spec.target.input.clone());
    (view.name, view.starts) = (name.to_owned(), spec.target.name().to_owned());
    view.created_by = creator.principal.to_string();
    view
}
