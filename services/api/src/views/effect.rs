//! Renders side effects.

use serde_json::Value;
use standfast_domain::ids::StepId;
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::record::{Effect, EffectStatus, MAIN_EFFECT, Payload, StopMode};
use standfast_domain::time::Time;
use standfast_engine::queries::effects::{EffectPayloads, RecordedEffect, StepEffects};
use standfast_engine::queries::records::TaskRecords;
use standfast_protocol::holds::AnswerView;
use standfast_protocol::task_effects::{BlobView, EffectState, EffectView, PayloadView};

use super::hold;
use crate::views::text::{clock, plain};

/// Returns the answers that resolve an uncertain side effect, unless a running attempt still can.
pub(crate) fn answers(
    source: &StepEffects,
    base: &TaskRecords,
    now: Time,
    name: &str,
    effect: &Effect,
) -> Vec<AnswerView> {
    let uncertain = matches!(effect.status, EffectStatus::Uncertain { .. });
    if !uncertain || source.running {
        return Vec::new();
    }
    let open = source.effects.values().filter(|effect| effect.is_open()).count();
    // One that is uncertain alone need not be named.
    let named = (open > 1 || name != MAIN_EFFECT).then_some(name);
    let reason = HoldReason::UncertainEffect;
    let answers = [Answer::Happened, Answer::NotHappened];
    let digest = source.hold_digest.as_deref();
    let about = hold::AnswerTarget { step: Some(&source.step), effect: named, digest };
    let views = answers.map(|answer| hold::answer_view(base, about, reason, answer));
    let [mut happened, mut not_happened] = match source.is_final {
        true => views.map(hold::without_effect),
        false => views,
    };
    if base.header.state.is_final()
        && base.gate.stop.as_ref().is_some_and(|it| it.mode == StopMode::Undo)
    {
        happened.effect.push_str("; to undo it, then cancel with `--mode undo` again");
    }
    if let Some(until) = source.in_flight_until.get(name).filter(|until| now < **until) {
        let from = clock(*until, now);
        not_happened.effect.push_str(&format!("; accepted after {from}"));
    }
    vec![happened, not_happened]
}

/// Returns a side effect's state and when it was entered.
pub(crate) fn effect_status(effect: &Effect) -> (EffectState, Time) {
    match &effect.status {
        EffectStatus::InFlight => (EffectState::InFlight, effect.intended_at),
        EffectStatus::Uncertain { since } => (EffectState::Uncertain, *since),
        EffectStatus::Confirmed { at, .. } => (EffectState::Landed, *at),
        EffectStatus::NotApplied { at, .. } => (EffectState::NotLanded, *at),
    }
}

/// A side effect in an explanation.
#[derive(Clone, Debug)]
pub(crate) struct EffectDetails {
    pub step: StepId,
    pub name: String,
    pub effect: Effect,
    /// When a stop has undone it.
    pub undone_at: Option<Time>,
    pub answers: Vec<AnswerView>,
    /// Loaded only for the first side effects.
    pub payloads: EffectPayloads,
}

impl EffectDetails {
    pub fn new(base: &TaskRecords, now: Time, recorded: RecordedEffect) -> Self {
        let RecordedEffect { source, name, effect, undone_at, payloads } = recorded;
        let answers = answers(&source, base, now, &name, &effect);
        Self { step: source.step.clone(), name, effect, undone_at, answers, payloads }
    }
}

/// Renders one side effect of a step.
pub(crate) fn view(base: &TaskRecords, now: Time, recorded: RecordedEffect) -> EffectView {
    let RecordedEffect { ref source, ref name, ref effect, undone_at, payloads } = recorded;
    let (standing, since) = effect_status(effect);
    let how = match &effect.status {
        EffectStatus::NotApplied { how, .. } => Some(how.as_str().to_owned()),
        EffectStatus::InFlight
        | EffectStatus::Uncertain { .. }
        | EffectStatus::Confirmed { .. } => None,
    };
    EffectView {
        step: source.step.to_string(),
        name: name.to_owned(),
        class: effect.class.as_str().to_owned(),
        generation: effect.generation,
        key: effect.sent_key(&base.task, &source.step, name),
        standing,
        how,
        since: since.rfc3339(),
        undone_at: undone_at.map(Time::rfc3339),
        sent_by: effect.origin.as_ref().map(ToString::to_string),
        intended_at: effect.intended_at.rfc3339(),
        send_before: effect.send_before.rfc3339(),
        settled_by: effect.settled_by.rfc3339(),
        worker: effect.worker.to_string(),
        attempt: effect.attempt,
        target: effect.target.as_deref().map(plain),
        says: effect.says.as_deref().map(plain),
        request_sha256: effect.sent_sha256().to_owned(),
        request: payloads.request.map(exchange),
        receipt: payloads.receipt.map(exchange),
        answers: answers(source, base, now, name, effect),
    }
}

fn exchange(payload: Payload) -> PayloadView {
    match payload {
        Payload::Inline(value) => PayloadView { value: Some(value), blob: None },
        Payload::Blob { name, bytes, sha256 } => {
            PayloadView { value: None, blob: Some(BlobView { name, bytes, sha256 }) }
        }
    }
}

/// Describes an HTTP request without its query and credentials, which may be sensitive.
pub(crate) fn http_line(request: &Value) -> Option<String> {
    let url = request.get("url")?.as_str()?;
    let (scheme, rest) = url.split_once("://")?;
    let rest = rest.split(['?', '#']).next().unwrap_or_default();
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host = host.rsplit('@').next().unwrap_or_default();
    // A function's argument can also be named `url`, so no method is assumed.
    let method = request["method"].as_str().unwrap_or_default().to_uppercase();
    Some(plain(format!("{method} {scheme}://{host}{path}").trim_start()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_request_is_named_without_query_and_credentials() {
        for (url, shown) in [
            ("https://pay.example/refunds", "POST https://pay.example/refunds"),
            ("https://ana:x@pay.example/a/b?token=1#c", "POST https://pay.example/a/b"),
            ("http://pay.example?x=/y", "POST http://pay.example"),
            ("http://h/a@b\u{1b}", "POST http://h/a@b\\u{1b}"),
        ] {
            let line = http_line(&json!({"method": "post", "url": url}));
            assert_eq!(line.as_deref(), Some(shown), "{url}");
        }
        assert_eq!(http_line(&json!({"url": "http://h/"})).as_deref(), Some("http://h/"));
        for other in [json!(null), json!({"command": ["cp"]}), json!({"url": {"secret": "X"}})] {
            assert_eq!(http_line(&other), None, "{other}");
        }
    }
}
