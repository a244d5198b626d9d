//! The sections on confirmed and pending side effects.

use standfast_domain::plan::Uses;
use standfast_domain::queries::repeats::EarlierOutcome;
use standfast_domain::recovery::LoggedEffect;
use standfast_domain::state::hold::ComparedRequests;
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::HANDLER_EFFECT;
use standfast_domain::state::record::{
    EffectClass, EffectStatus, MAIN_EFFECT, Payload, Phase, StepStatus,
};
use standfast_domain::time::Time;
use standfast_protocol::explain::{ConfirmedChanges, ConfirmedEffect, UnresolvedEffects};
use standfast_protocol::holds::{AnswerView, HoldView};

use super::super::effect::{EffectDetails, effect_status, http_line};
use super::{ExplainContext, ExplainedEffects};
use crate::views::text::{bytes, clock, line, names, plain};

/// Artifacts, and effects, that are named one by one.
const NAMED_MAX: usize = 8;
/// Characters of a request, a receipt or an author's words within a line.
const DESCRIPTION_CHARS_MAX: usize = 80;
/// Characters of a failure's message within a line.
const MESSAGE_CHARS_MAX: usize = 120;

impl ExplainedEffects {
    /// Finds the effect that a hold is about.
    fn held_effect(&self, hold: &HoldView) -> Option<&EffectDetails> {
        let (step, held) = (hold.step.as_deref()?, hold.effect.as_ref()?);
        let mut all = self.open.iter().chain(&self.confirmed);
        all.find(|seen| seen.step.as_str() == step && seen.name == held.name)
    }
}

impl EffectDetails {
    /// Names it: by its step, and by itself where a step may have several.
    fn label(&self) -> String {
        match self.name.as_str() {
            MAIN_EFFECT => self.step.to_string(),
            name => format!("{}/{name}", self.step),
        }
    }

    /// Describes the request in one line.
    fn request_summary(&self) -> Option<String> {
        let request = match &self.payloads.request {
            Some(Payload::Inline(request)) => http_line(request),
            Some(Payload::Blob { .. }) | None => None,
        };
        request
            .map(|request| line(&request, 2 * DESCRIPTION_CHARS_MAX))
            .or_else(|| self.description())
    }

    /// Describes the request, or else names the side effect.
    fn request_text(&self) -> String {
        self.request_summary().unwrap_or_else(|| match self.name.as_str() {
            MAIN_EFFECT | HANDLER_EFFECT => format!("the side effect of `{}`", self.step),
            name => format!("side effect `{name}`"),
        })
    }

    /// Returns the plan's `says` and `target`.
    fn description(&self) -> Option<String> {
        let effect = &self.effect;
        let words: Vec<&str> =
            effect.says.iter().chain(&effect.target).map(String::as_str).collect();
        (!words.is_empty()).then(|| line(&words.join(", "), 2 * DESCRIPTION_CHARS_MAX))
    }

    fn is_uncertain(&self) -> bool {
        matches!(self.effect.status, EffectStatus::Uncertain { .. })
    }
}

/// Describes a hold on a side effect and how to resolve it. Returns `None` for other holds.
pub(super) fn hold_lines(facts: &ExplainContext<'_>, hold: &HoldView) -> Option<Vec<String>> {
    if let Some(lines) = repeat_lines(facts, hold) {
        return Some(lines);
    }
    let seen = facts.effects.held_effect(hold)?;
    let key = seen.effect.lost_key().unwrap_or(&hold.effect.as_ref()?.key);
    let by = hold.ends_by.join(" or ");
    let (mut lines, answers) = match seen.is_uncertain() {
        true => {
            let mut lines = uncertain_lines(facts, seen);
            lines.push(format!(
                "{by} can resolve this. Look up key {key} in the target system, then run one of:"
            ));
            (lines, &seen.answers)
        }
        false => {
            let at = clock(effect_status(&seen.effect).1, facts.now());
            let step = hold.step.as_deref().unwrap_or_default();
            let lines = vec![
                match seen.effect.is_manual {
                    true => manual_line(step, &at),
                    false => format!(
                        "`{step}` would send a request that differs from the one confirmed at \
                         {at} with key {key}."
                    ),
                },
                requests(hold)
                    .unwrap_or_else(|| format!("Earlier request: {}.", seen.request_text())),
                "Nothing is sent automatically. No deadline.".to_owned(),
                format!(
                    "To see the earlier request: standfast effects {}",
                    facts.summary.records.task
                ),
                format!("{by} can resolve this with one of:"),
            ];
            (lines, &hold.answers)
        }
    };
    lines.extend(command_lines(answers));
    let handler = facts.definitions.get(&seen.step).map(|found| &found.plan.uses);
    if seen.is_uncertain()
        && matches!(handler, Some(Uses::Handler(name)) if name.as_str() == "http")
    {
        let shape = r#"{"status": 201, "body": …}"#;
        lines.push(format!("the receipt has the format of an `http` step's output: {shape}"));
    }
    Some(lines)
}

/// Describes a hold on a request that may repeat an effect of an earlier run. That effect can
/// belong to another step, so the held step's own effects say nothing about it.
fn repeat_lines(facts: &ExplainContext<'_>, view: &HoldView) -> Option<Vec<String>> {
    let step = view.step.as_deref()?;
    let live = facts.summary.active_steps.iter().find(|live| live.step.as_str() == step)?;
    let StepStatus::Held { hold } = &live.state.status else { return None };
    let earlier = hold.repeats.as_ref()?;
    let sender = earlier.key.split('/').next()?; // in a fork, this can be the source
    // A declared idempotent effect is recorded only when its attempt ends.
    let is_recorded_late = earlier.class == EffectClass::Idempotent && earlier.name == MAIN_EFFECT;
    let outcome = facts.earlier_outcomes.get(&live.step).copied();
    let sent = format!(
        "{} as `{}` {} {} with key {}",
        match outcome {
            Some(EarlierOutcome::Confirmed) => "was already sent",
            Some(EarlierOutcome::NotApplied) => "was attempted",
            Some(EarlierOutcome::Uncertain) | None => "may have been sent",
        },
        earlier.sender.as_ref().map_or(&earlier.step, |sender| &sender.step),
        if is_recorded_late { "in an attempt that ended at" } else { "at" },
        clock(earlier.at, facts.now()),
        earlier.key
    );
    let mut lines = vec![
        match hold.repeats_same_request() {
            _ if earlier.is_manual => manual_line(step, &clock(earlier.at, facts.now())),
            true => format!("`{step}` would repeat a side effect: the same request {sent}."),
            false => format!("`{step}` would send a request that differs from one that {sent}."),
        },
        "Nothing is sent automatically. No deadline.".to_owned(),
        format!("To see the earlier request: standfast effects {sender}"),
        format!("{} can resolve this with one of:", view.ends_by.join(" or ")),
    ];
    let advice = match outcome {
        Some(EarlierOutcome::NotApplied) => {
            Some("That request did not happen, or was undone: answer `send_also`".to_owned())
        }
        _ => {
            let has_receipt = earlier.is_manual || outcome == Some(EarlierOutcome::Confirmed);
            hold.repeat_advice(&facts.summary.records.task, has_receipt)
        }
    };
    lines.splice(1..1, requests(view).into_iter().chain(advice.map(|it| format!("{it}."))));
    lines.extend(command_lines(&view.answers));
    Some(lines)
}

fn manual_line(step: &str, at: &str) -> String {
    format!(
        "`{step}` would send a side effect that an operator may have performed at {at}, when they \
         completed its work. Answer `keep` if they did, and `send_also` if not."
    )
}

/// Shows the two requests of a hold, if it has them.
fn requests(view: &HoldView) -> Option<String> {
    let effect = view.effect.as_ref()?;
    let (earlier, new) = (effect.earlier_request.clone(), effect.request.clone()?);
    Some(format!("{}.", plain(&ComparedRequests { earlier, new }.describe())))
}

/// Describes an uncertain request and how its attempt ended.
fn uncertain_lines(facts: &ExplainContext<'_>, seen: &EffectDetails) -> Vec<String> {
    let (now, effect) = (facts.now(), &seen.effect);
    if let Some((key, says)) = effect.lost_key().zip(effect.says.as_ref()) {
        return vec![
            format!("{} is held, because {says}.", seen.request_text()),
            "Answer `happened` only if that was the same effect.".to_owned(),
            format!("It holds similar steps until you run: standfast recovery dismiss {key}"),
        ];
    }
    let state = facts
        .summary
        .active_steps
        .iter()
        .find(|live| live.step == seen.step)
        .map(|live| &live.state);
    let failure = state
        .and_then(|state| state.failure.as_ref())
        .filter(|failure| failure.attempt == effect.attempt);
    let (_, since) = effect_status(effect);
    let ended = clock(since, now);
    let end = match failure {
        Some(failure) if failure.class == FailureClass::Lost => {
            format!("The worker stopped responding and the attempt expired at {ended}")
        }
        Some(failure) => {
            let message = line(&failure.message, MESSAGE_CHARS_MAX);
            format!("The attempt ended at {ended} ({}: {message})", failure.class.as_str())
        }
        None => format!("The attempt ended at {ended}"),
    };
    let words = seen.description().map_or_else(String::new, |words| format!(" ({words})"));
    vec![
        format!(
            "{} may have been sent at or after {} (attempt {}, worker {}).",
            seen.request_text(),
            clock(effect.intended_at, now),
            effect.attempt,
            effect.worker
        ),
        format!("{end}; no response was recorded."),
        format!(
            "The outcome{words} is unknown, so the request is not retried automatically. No \
             deadline."
        ),
    ]
}

pub(super) fn lost_line(LoggedEffect { id, handler, receipt, .. }: &LoggedEffect) -> String {
    let (at, verb) =
        (id.intended_at.rfc3339(), if receipt.is_some() { "sent" } else { "may have sent" });
    format!("only in the recovery log: `{handler}` {verb} key {} at {at}", id.key)
}

fn command_lines(answers: &[AnswerView]) -> Vec<String> {
    let width = answers.iter().map(|answer| answer.command.chars().count()).max().unwrap_or(0);
    let each = answers.iter();
    each.map(|answer| format!("  {:width$}  ({})", answer.command, answer.effect)).collect()
}

/// Renders confirmed side effects and artifacts.
pub(super) fn confirmed_effects(facts: &ExplainContext<'_>) -> ConfirmedChanges {
    let now = facts.now();
    let seen = &facts.effects.confirmed;
    let mut text: Vec<String> =
        seen.iter().take(NAMED_MAX).map(|seen| confirmed_line(facts, seen, now)).collect();
    let more = (facts.summary.records.header.effects_confirmed as usize).saturating_sub(text.len());
    if more > 0 {
        let task = &facts.summary.records.task;
        text.push(format!("and {more} more: standfast effects {task}"));
    }
    let artifacts = facts.artifacts;
    text.extend(artifacts.iter().take(NAMED_MAX).map(|artifact| {
        format!("{}: {} {}", artifact.step, plain(&artifact.name), bytes(artifact.bytes))
    }));
    match artifacts.len().saturating_sub(NAMED_MAX) {
        0 => {}
        more => text.push(format!("and {more} more artifacts")),
    }

    let effects = seen.iter().map(|seen| confirmed_view(facts, seen)).collect();
    ConfirmedChanges { effects, artifacts: artifacts.to_vec(), text }
}

fn confirmed_line(facts: &ExplainContext<'_>, seen: &EffectDetails, now: Time) -> String {
    let (_, at) = effect_status(&seen.effect);
    let receipt = match &seen.payloads.receipt {
        Some(Payload::Inline(receipt)) if receipt.is_null() => "no receipt".to_owned(),
        Some(Payload::Inline(receipt)) => {
            let receipt = receipt.get("$value").unwrap_or(receipt);
            format!("receipt {}", line(&receipt.to_string(), DESCRIPTION_CHARS_MAX))
        }
        Some(Payload::Blob { bytes: size, .. }) => format!("receipt of {}", bytes(*size)),
        None => "receipt stored".to_owned(),
    };
    let source = seen.effect.origin.as_ref().filter(|task| **task != facts.summary.records.task);
    let has_undo = facts.stop_item(seen).is_some_and(|item| item.undo.is_some());
    let undo = match seen.undone_at {
        Some(undone_at) => format!(", undone at {}", clock(undone_at, now)),
        None if facts.can_be_undone(seen) => ", can be undone".to_owned(),
        None if source.is_some() && has_undo => ", only that task can undo it".to_owned(),
        None => String::new(),
    };
    let by = seen.effect.origin.as_ref().map_or_else(String::new, |task| format!(" by {task}"));
    let label = if seen.name == HANDLER_EFFECT { seen.step.to_string() } else { seen.label() };
    let request = seen.request_summary().unwrap_or_else(|| "confirmed".to_owned());
    format!("{label}: {request} at {}{by} · {receipt}{undo}", clock(at, now))
}

fn confirmed_view(facts: &ExplainContext<'_>, seen: &EffectDetails) -> ConfirmedEffect {
    let receipt = match &seen.payloads.receipt {
        Some(Payload::Inline(receipt)) => Some(receipt.clone()),
        Some(Payload::Blob { .. }) | None => None,
    };
    ConfirmedEffect {
        step: seen.step.to_string(),
        name: seen.name.clone(),
        target: seen.effect.target.as_deref().map(plain),
        at: effect_status(&seen.effect).1.rfc3339(),
        receipt,
        can_be_undone: facts.can_be_undone(seen),
        undone_at: seen.undone_at.map(Time::rfc3339),
        sent_by: seen.effect.origin.as_ref().map(ToString::to_string),
    }
}

/// Renders planned, in-flight and uncertain side effects.
pub(super) fn open(facts: &ExplainContext<'_>, holds: &[HoldView]) -> UnresolvedEffects {
    let staged = staged(facts);
    let in_flight = in_flight(facts);
    let uncertain: Vec<String> = facts
        .effects
        .open
        .iter()
        .filter(|seen| seen.is_uncertain())
        .map(EffectDetails::label)
        .collect();
    let pending = facts.summary.records.header.open as usize;
    let only = match pending > facts.staged_among && phase_is_main(facts) {
        true => format!(" (among the next {} steps)", facts.staged_among),
        false => String::new(),
    };
    let groups = [
        ("not started", &staged, &*only),
        ("in flight", &in_flight, ""),
        ("uncertain", &uncertain, ""),
    ];
    let groups = groups.iter().filter(|(_, list, _)| !list.is_empty());
    let mut text: Vec<String> =
        groups.map(|(label, list, note)| format!("{label}: {}{note}", names(list))).collect();
    text.extend(unresolved_lines(facts, holds));
    UnresolvedEffects { staged, in_flight, uncertain, text }
}

fn phase_is_main(facts: &ExplainContext<'_>) -> bool {
    matches!(facts.summary.records.header.phase, Phase::Main)
}

/// Names the steps that have declared an effect and not begun to send it.
fn staged(facts: &ExplainContext<'_>) -> Vec<String> {
    if !phase_is_main(facts) {
        return Vec::new(); // nothing of the plan starts any more
    }
    let begun = |step: &str| {
        let seen = facts.effects.open.iter().chain(&facts.effects.confirmed);
        seen.into_iter().any(|seen| seen.step.as_str() == step)
    };
    let running = sent_by_running_attempts(facts);
    let staged = facts.staged.iter().map(ToString::to_string);
    staged.filter(|step| !begun(step) && !running.contains(step)).collect()
}

/// Names the steps whose running attempt is the intent of their one effect.
fn sent_by_running_attempts(facts: &ExplainContext<'_>) -> Vec<String> {
    let running = facts.summary.active_steps.iter().filter(|live| live.claim.is_some());
    let declares = |step| {
        let definition = facts.definitions.get(step);
        definition.is_some_and(|found| found.plan.effect_class() == EffectClass::Idempotent)
    };
    running.filter(|live| declares(&live.step)).map(|live| live.step.to_string()).collect()
}

/// Lists the side effects that may be in flight.
fn in_flight(facts: &ExplainContext<'_>) -> Vec<String> {
    let mut in_flight: Vec<String> = facts
        .effects
        .open
        .iter()
        .filter(|seen| !seen.is_uncertain())
        .map(EffectDetails::label)
        .collect();
    for step in sent_by_running_attempts(facts) {
        if !in_flight.contains(&step) {
            in_flight.push(step);
        }
    }
    in_flight
}

/// Describes uncertain side effects whose step has no hold because it will not run again.
fn unresolved_lines(facts: &ExplainContext<'_>, holds: &[HoldView]) -> Vec<String> {
    let held = |seen: &&EffectDetails| {
        !holds.iter().any(|hold| hold.step.as_deref() == Some(seen.step.as_str()))
    };
    let mut lines = Vec::new();
    for seen in unresolved_effects(facts)
        .filter(held)
        .filter(|seen| !seen.answers.is_empty())
        .take(NAMED_MAX)
    {
        let task = &facts.summary.records.task;
        let key = seen.effect.sent_key(task, &seen.step, &seen.name);
        lines.push(format!(
            "{}: {}; look up key {key}, then run one of:",
            seen.label(),
            seen.request_text()
        ));
        lines.extend(command_lines(&seen.answers));
    }
    lines
}

/// Walks the effects that a person must settle, unless a check or a late receipt does.
pub(super) fn unresolved_effects<'a>(
    facts: &'a ExplainContext<'_>,
) -> impl Iterator<Item = &'a EffectDetails> {
    let uncertain = facts.effects.open.iter().filter(|seen| seen.is_uncertain());
    uncertain.filter(|seen| seen.effect.is_unresolved())
}

/// Names effects, each step once unless it has several.
pub(super) fn labels<'a>(effects: impl Iterator<Item = &'a EffectDetails>) -> Vec<String> {
    effects.map(EffectDetails::label).collect()
}
