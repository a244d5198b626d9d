//! Fixtures shared by the handler tests.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use standfast_domain::plan::LiteralInput;
use standfast_domain::state::record::EffectClass;
use tokio_util::sync::CancellationToken;

use super::{
    HandlerEffect, HandlerFailure, HandlerFailureClass, HandlerJob, HandlerReport, HandlerSuccess,
    IntentRecorder, LogLimits, LogSink, ProgressSignal, SecretError, Secrets, SendPermission,
};

/// A fixed set of secrets.
pub(super) struct FixedSecrets(BTreeMap<String, String>);

impl FixedSecrets {
    pub(super) fn new(list: &[(&str, &str)]) -> Arc<Self> {
        let own = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Arc::new(Self(list.iter().map(own).collect()))
    }
}

impl Secrets for FixedSecrets {
    fn resolve(&self, name: &str) -> Result<String, SecretError> {
        self.0.get(name).cloned().ok_or_else(|| SecretError::Unknown(name.to_owned()))
    }
}

/// Creates a job in a directory, with a one-minute deadline and two secrets.
pub(crate) fn job(directory: &Path, input: Value) -> HandlerJob {
    HandlerJob {
        task: "t07-4k9v2mq8r5x1c".to_owned(),
        step: "draft".to_owned(),
        attempt: 3,
        round: 1,
        input,
        literal: LiteralInput::None,
        directory: directory.to_owned(),
        workspace: None,
        artifact: None,
        deadline: Duration::from_secs(60),
        cancel: CancellationToken::new(),
        log: LogSink::new(LogLimits::default(), None),
        traceparent: None,
        last_details: None,
        progress: ProgressSignal::default(),
        secrets: FixedSecrets::new(&[("TOKEN", "hunter2-hunter2"), ("PIN", "8471-2233")]),
        effect: None,
    }
}

/// The fixed time of the fake intent recorder's clock.
pub(crate) const NOW: Duration = Duration::from_secs(1_000);

/// An intent recorder that returns a configured response and counts its requests.
pub(crate) struct FakeIntentRecorder {
    pub answer: Box<dyn Fn() -> SendPermission + Send + Sync>,
    pub requests: AtomicU32,
}

#[async_trait]
impl IntentRecorder for FakeIntentRecorder {
    async fn may_send(&self, _: Duration) -> SendPermission {
        self.requests.fetch_add(1, Ordering::SeqCst);
        (self.answer)()
    }

    fn monotonic(&self) -> Duration {
        NOW
    }
}

/// Creates an effect whose intents get the response that `answer` returns.
pub(crate) fn effect(
    class: EffectClass,
    answer: impl Fn() -> SendPermission + Send + Sync + 'static,
) -> (Arc<HandlerEffect>, Arc<FakeIntentRecorder>) {
    let recorder =
        Arc::new(FakeIntentRecorder { answer: Box::new(answer), requests: AtomicU32::new(0) });
    (Arc::new(HandlerEffect::new(class, "t1/pay/main/1".to_owned(), recorder.clone())), recorder)
}

/// Returns a permission to send the effect.
pub(crate) fn send_allowed() -> SendPermission {
    SendPermission::Before(NOW + Duration::from_secs(10))
}

#[track_caller]
pub(super) fn succeeded(report: HandlerReport) -> HandlerSuccess {
    match report {
        HandlerReport::Succeeded(success) => success,
        HandlerReport::Failed(failure) => panic!("expected success, found {failure:?}"),
    }
}

#[track_caller]
pub(super) fn failed(
    report: HandlerReport,
    class: HandlerFailureClass,
    part: &str,
) -> HandlerFailure {
    match report {
        HandlerReport::Succeeded(success) => {
            panic!("expected {class:?} ({part}), found {success:?}")
        }
        HandlerReport::Failed(failure) => {
            assert_eq!(failure.class, class, "{failure:?}");
            assert!(failure.message.contains(part), "expected `{part}` in {failure:?}");
            failure
        }
    }
}

/// Asserts that the handler reference has a table row for each of a handler's fields.
pub(super) fn assert_documented(handler: &str, fields: &[&str]) {
    let page = include_str!("../../../../docs/reference/handlers.md");
    let start = page.find(&format!("## `{handler}`")).expect("the handler has a section");
    let part = &page[start..];
    let part = part[1..].find("\n## ").map_or(part, |end| &part[..end]);
    for field in fields {
        assert!(part.contains(&format!("\n| `{field}` |")), "`{field}` of {handler} has no row");
    }
}
