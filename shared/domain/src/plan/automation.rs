//! Parses schedules, and the target that they have in common with triggers.

use serde_json::{Value, json};

use super::faults::join;
use super::faults::{FaultCollector, found};
use super::fields::ObjectFields;
use super::grammar::SCHEDULE;
use super::{Fault, values};
use crate::ids::{AppName, Build, HandlerName, Queue};
use crate::schedule::{
    Calendar, CatchUp, Declarer, Overlap, Recurrence, Schedule, ScheduleSpec, Target, Timing,
};
use crate::time::{Span, Time};

/// The shortest interval of a schedule.
const INTERVAL_MIN: Span = Span::from_secs(1);

/// Parses a schedule, and rejects one that has no slot after `now`.
pub fn read_schedule(value: &Value, now: Time) -> Result<(ScheduleSpec, Calendar), Vec<Fault>> {
    let mut collector = FaultCollector::new();
    let errors = &mut collector;
    let fields = ObjectFields::open(value, String::new(), &SCHEDULE, errors);
    let catch_ups = [("none", CatchUp::None), ("latest", CatchUp::Latest), ("all", CatchUp::All)];
    let catch_up = fields.read("catch_up", errors, |value| values::one_of(value, &catch_ups));
    let overlaps = [
        ("skip", Overlap::Skip),
        ("queue", Overlap::Queue),
        ("replace", Overlap::Replace),
        ("allow", Overlap::Allow),
    ];
    // With `skip`, the first missed run would displace all others.
    let usual = if catch_up == Some(CatchUp::All) { Overlap::Queue } else { Overlap::Skip };
    let overlap = fields.read("overlap", errors, |value| values::one_of(value, &overlaps));
    let (overlap, catch_up) = (overlap.unwrap_or(usual), catch_up.unwrap_or(CatchUp::Latest));
    let jitter = fields.read("jitter", errors, values::span).unwrap_or_default();
    let (mut target, timing) = (target(&fields, errors), timing(&fields, now, errors));
    if let Some(queue) = fields.read("queue", errors, |value| values::name(value, Queue::new)) {
        match target.function() {
            Some(_) => target.plan["queue"] = queue.as_str().into(),
            None => errors.push("/queue", "needs `function`; set it on the steps of a plan"),
        }
    }
    let errors = collector.into_sorted();
    let (timing, calendar) = timing.filter(|_| errors.is_empty()).ok_or(errors)?;
    Ok((ScheduleSpec { timing, overlap, catch_up, jitter, target }, calendar))
}

/// Returns the code that declares a valid schedule, or `None` if a user applies it.
pub fn read_declarer(
    name: &str,
    value: &Value,
    target: &Target,
) -> Result<Option<Declarer>, Vec<Fault>> {
    let mut collector = FaultCollector::new();
    let errors = &mut collector;
    let fields = ObjectFields::open(value, String::new(), &SCHEDULE, errors);
    let app = fields.read("app", errors, |value| values::name(value, AppName::new));
    let build = fields.read("build", errors, |value| values::name(value, Build::new));
    let is_declared = fields.read("declared", errors, values::boolean) == Some(true);
    let expected = target.function().map(|it| Schedule::declared_name(app.as_ref(), it));
    match expected.filter(|_| target.plan["queue"].is_string()) {
        _ if !is_declared && (app.is_some() || build.is_some()) => {
            errors.push("/declared", "must be true with `app` or `build`");
        }
        None if is_declared => errors.push("/declared", "needs `function` and `queue`"),
        Some(expected) if is_declared && expected != name => {
            errors.push("/name", format!("expected `{expected}` for a declared schedule"));
        }
        Some(_) | None => {}
    }
    let errors = collector.into_sorted();
    if errors.is_empty() { Ok(is_declared.then_some(Declarer { app, build })) } else { Err(errors) }
}

fn timing(
    fields: &ObjectFields<'_>,
    now: Time,
    errors: &mut FaultCollector,
) -> Option<(Timing, Calendar)> {
    require_one_of(fields, ["cron", "every"], errors);
    let text = |what| move |value: &Value| values::text(value, what, values::WORDS_BYTES_MAX);
    let cron = fields.read("cron", errors, text("a cron expression")).map(Recurrence::Cron);
    let every = fields.read("every", errors, |value| match values::span(value)? {
        interval if interval >= INTERVAL_MIN && interval.0 % 1_000 == 0 => Ok(interval),
        _ => Err(format!("expected a whole number of seconds, at least 1, found {}", found(value))),
    });
    let timezone = fields.read("timezone", errors, text("a time zone"));
    let recurrence = cron.or(every.map(Recurrence::Every))?;
    let timing = Timing { recurrence, timezone: timezone.unwrap_or_else(|| "UTC".to_owned()) };
    match timing.calendar() {
        Ok(calendar) if calendar.after(now).is_some() => return Some((timing, calendar)),
        Ok(_) => errors.push("/cron", "no future date matches this expression"),
        Err((field, message)) => errors.push(fields.field_pointer(field), message),
    }
    None
}

pub(super) fn target(fields: &ObjectFields<'_>, errors: &mut FaultCollector) -> Target {
    require_one_of(fields, ["function", "plan"], errors);
    let object = |value: &Value| match value.is_object() {
        true => Ok(value.clone()),
        false => Err(format!("expected an object, found {}", found(value))),
    };
    let function = fields.read("function", errors, |value| values::name(value, HandlerName::new));
    let plan = fields.read("plan", errors, object);
    if plan.as_ref().is_some_and(|plan| plan.get("idempotency_key").is_some()) {
        errors.push("/plan/idempotency_key", "each run gets its own key; remove this field");
    }
    if let Some(input) = fields.value("input") {
        reject_bare_templates(input, &fields.field_pointer("input"), errors);
    }
    let plan = plan.unwrap_or_else(|| json!({ "function": function }));
    Target { plan, input: fields.read("input", errors, object) }
}

fn require_one_of(fields: &ObjectFields<'_>, [a, b]: [&str; 2], errors: &mut FaultCollector) {
    if fields.is_object() && fields.has(a) == fields.has(b) {
        let found = if fields.has(a) { "both" } else { "neither" };
        errors.push(
            fields.field_pointer(a),
            format!("expected one of `{a}` and `{b}`, found {found}"),
        );
    }
}

/// Rejects `{{ event.… }}` and `{{ schedule.… }}`, which would be passed on as text.
pub(super) fn reject_bare_templates(value: &Value, at: &str, errors: &mut FaultCollector) {
    match value {
        Value::Object(fields) => {
            fields.iter().for_each(|(name, it)| reject_bare_templates(it, &join(at, name), errors));
        }
        Value::Array(items) => items.iter().for_each(|it| reject_bare_templates(it, at, errors)),
        Value::String(text) => {
            let is_bare = |(start, _): (usize, &str)| {
                let rest = text[start + 2..].trim_start();
                !text[..start].ends_with('$')
                    && (rest.starts_with("event.") || rest.starts_with("schedule."))
            };
            if text.match_indices("{{").any(is_bare) {
                errors.push(at, "`{{ … }}` is not evaluated; write `${{ … }}` for a template");
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
