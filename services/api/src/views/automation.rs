//! Renders schedules and triggers.

use serde_json::{Value, json};
use standfast_domain::plan::trigger::EventSource;
use standfast_domain::schedule::{Recurrence, RunOutcome, Schedule};
use standfast_domain::time::Time;
use standfast_engine::commands::automation::Trigger;
use standfast_protocol::paths::{HOOK, fill};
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
    definition.declared = schedule.declaration.is_some();
    definition.app = schedule.app().map(ToString::to_string);
    view.name.clone_from(&schedule.name);
    view.starts = spec.target.name().to_owned();
    (view.created_by, view.paused) = (schedule.creator.principal.to_string(), schedule.paused);
    if let (Ok(calendar), Some(next)) = (spec.timing.calendar(), schedule.next) {
        let slots = [next].into_iter().chain(calendar.slots_after(next));
        view.next_runs = slots.take(NEXT_RUNS).map(|slot| calendar.format(slot)).collect();
    }
    view.warnings = spec.timing.warnings();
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

pub(crate) fn trigger(name: &str, trigger: &Trigger, error: Option<String>) -> TriggerView {
    let (mut view, spec) = (TriggerView::default(), trigger.spec.clone());
    let definition = &mut view.definition;
    match spec.source {
        EventSource::Exchange { exchange, routing_key } => {
            (definition.exchange, definition.routing_key) = (exchange, routing_key)
        }
        EventSource::Queue { queue } => definition.queue = Some(queue),
        EventSource::Webhook { webhook } => {
            definition.webhook = Some(json!({ "verify": webhook.verify }));
            view.url = Some(fill(HOOK, &[name]));
        }
    }
    (definition.filter, definition.key) = (spec.filter, spec.key);
    (definition.unwrap, definition.id) = (spec.unwrap, spec.id);
    definition.signal = spec.signal.map(|signal| {
        let mut fields = json!(signal);
        fields["keep"] = json!(signal.keep.map(|it| it.to_string()));
        fields.as_object_mut().into_iter().for_each(|it| it.retain(|_, value| !value.is_null()));
        fields
    });
    if let Some(target) = spec.target {
        view.starts = target.name().to_owned();
        (definition.plan, definition.input) = (Some(target.plan), target.input);
    }
    (view.name, view.error) = (name.to_owned(), error);
    (view.created_by, view.key_owner) =
        (trigger.creator.principal.to_string(), trigger.key_owner().to_string());
    view
}
