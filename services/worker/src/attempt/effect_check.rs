//! Checks whether an effect that an earlier attempt may have sent has happened.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use standfast_domain::ids::TaskId;
use standfast_domain::plan::LiteralInput;
use standfast_engine::effects::ClaimedEffectCheck;
use tokio_util::sync::CancellationToken;

use super::intents::unsent;
use crate::directories::AttemptDirectories;
use crate::handlers::{
    Handler, HandlerFailure, HandlerFailureClass, HandlerJob, HandlerReport, LogSink, NamedSecrets,
    ProgressSignal, Secrets, SendOutcome,
};

/// The check's subdirectory within the attempt's directory.
const DIRECTORY: &str = ".check";

/// Runs the check of an effect.
pub(super) struct EffectChecker {
    pub handler: Arc<dyn Handler>,
    pub check: ClaimedEffectCheck,
    pub step: String,
    pub attempt: u32,
    pub round: u32,
    pub traceparent: Option<String>,
    /// The attempt's directory, in which the check gets a subdirectory.
    pub directory: PathBuf,
    pub directories: Arc<dyn AttemptDirectories>,
    pub log: LogSink,
    pub secrets: Arc<dyn Secrets>,
}

pub(super) enum EffectCheckResult {
    Happened(Value),
    NotHappened,
    Unknown(HandlerFailure),
}

impl EffectChecker {
    pub(super) async fn run(
        &self,
        task: &TaskId,
        time: Duration,
        cancel: &CancellationToken,
    ) -> EffectCheckResult {
        let directory = match self.directories.make_within(&self.directory, DIRECTORY).await {
            Ok(directory) => directory,
            Err(error) => {
                return EffectCheckResult::Unknown(unsent(
                    HandlerFailureClass::Retryable,
                    &format!("effect check: {error}"),
                ));
            }
        };
        let job = HandlerJob {
            task: task.to_string(),
            step: self.step.clone(),
            attempt: self.attempt,
            round: self.round,
            input: self.check.with.clone(),
            literal: LiteralInput::None,
            directory,
            workspace: None,
            artifact: None,
            deadline: time,
            cancel: cancel.clone(),
            log: self.log.clone(),
            secrets: Arc::new(NamedSecrets::named_in(
                &self.check.defined_with,
                self.secrets.clone(),
            )),
            traceparent: self.traceparent.clone(),
            last_details: None,
            progress: ProgressSignal::default(),
            effect: None,
        };
        match self.handler.run(job).await {
            HandlerReport::Succeeded(success) => EffectCheckResult::Happened(success.output),
            HandlerReport::Failed(failure) if self.handler.means_not_happened(&failure) => {
                EffectCheckResult::NotHappened
            }
            HandlerReport::Failed(failure) => {
                let message = format!("its effect could not be checked: {}", failure.message);
                EffectCheckResult::Unknown(HandlerFailure {
                    send_outcome: SendOutcome::NotSent,
                    message,
                    ..failure
                })
            }
        }
    }
}
