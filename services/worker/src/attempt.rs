//! Runs one attempt from its claim to its result, by performing the actions of its state machine.

mod claim_renewer;
mod effect_check;
mod held_claim;
mod intents;
mod outcome;
mod report;
mod run;
mod workspace;

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use standfast_attempt::{AttemptSettings, HandlerResult, Input};
use standfast_attempt_driver::AttemptStep;
use standfast_domain::ids::{Principal, WorkerId};
use standfast_domain::state::record::NotAppliedReason;
use standfast_domain::time::Span;
use standfast_engine::dispatch::claims::{
    ChainedClaim, ClaimService, ClaimedAttempt, OutcomeReport,
};
use standfast_engine::effects::{ClaimedEffect, ReportedEffect};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::claim_renewer::ClaimRenewer;
use self::effect_check::EffectChecker;
use self::held_claim::HeldClaim;
use self::intents::ClaimIntentRecorder;
use self::report::AttemptReporter;
pub(crate) use self::run::HandlerExecutor;
use self::run::run_handler;
use crate::builtin::BuiltinHandlers;
use crate::directories::{self, AttemptDirectories};
use crate::files::FilesError;
use crate::gauges::AttemptResult;
use crate::handlers::{
    Handler, HandlerEffect, HandlerFailure, HandlerFailureClass, HandlerJob, HandlerReport,
    LogLimits, LogSink, NamedSecrets, ProgressSignal, Secrets,
};
use crate::log_storage;

/// The retry delay while the store is unavailable.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long a cancelled handler may take to stop. It needs time to terminate its processes.
const CANCEL_GRACE: Duration = Duration::from_secs(15);

/// Returns the state machine settings for a worker's attempts. After a forced shutdown, reports are
/// retried for `report_limit`, which is how long the process waits.
pub(crate) fn attempt_settings(report_limit: Duration) -> AttemptSettings {
    AttemptSettings {
        retry_min: RETRY_PAUSE,
        retry_max: RETRY_PAUSE,
        retry_jitter_permille: 0,
        cancel_grace: CANCEL_GRACE,
        forced_grace: CANCEL_GRACE,
        report_limit,
    }
}

/// Runs attempts with the worker's shared resources.
pub(crate) struct AttemptRunner {
    pub claims: Arc<ClaimService>,
    pub worker: WorkerId,
    pub actor: Principal,
    pub directories: Arc<dyn AttemptDirectories>,
    pub workspaces: Arc<standfast_workspace::Cache>,
    pub executor: HandlerExecutor,
    pub secrets: Arc<dyn Secrets>,
    /// Runs the checks of effects.
    pub handlers: BuiltinHandlers,
    pub settings: AttemptSettings,
    /// Cancelled when no new attempts may start.
    pub shutdown: CancellationToken,
    /// Cancelled when running attempts are to be handed back.
    pub force_shutdown: CancellationToken,
}

/// How an attempt ended.
pub(crate) struct AttemptEnd {
    /// True once its result is stored or refused.
    pub reported: bool,
    pub result: AttemptResult,
    /// The next attempt, if one was claimed with the result, and when that claim was requested.
    pub next: Option<(Box<ClaimedAttempt>, Duration)>,
}

impl AttemptRunner {
    /// Runs an attempt and reports its result. `requested_at` is when its claim was requested, by
    /// the local monotonic clock. With `chained`, the completion may also claim a step that it
    /// releases. `cancel_notice` triggers an immediate heartbeat to check for cancellation.
    pub async fn run(
        &self,
        claimed: Box<ClaimedAttempt>,
        requested_at: Duration,
        cancel_notice: Arc<Notify>,
        handler: Arc<dyn Handler>,
        chained: Option<ChainedClaim>,
    ) -> AttemptEnd {
        let at = claimed.at(&self.worker);
        let actor = self.actor.clone();
        let claims = self.claims.clone();
        let claim =
            Arc::new(HeldClaim::new(claims, &claimed, at, actor, requested_at, self.settings));
        let listener = claim.clone();
        let progress = ProgressSignal::new(move |details| {
            listener.driver.handle(Input::Progress { details });
        });
        let renewer = ClaimRenewer {
            claim: &claim,
            progress: &progress,
            length: claimed.length.to_std(),
            cancel_notice: &cancel_notice,
            force_shutdown: &self.force_shutdown,
        };
        let running = RunningAttempt {
            runner: self,
            claim: &claim,
            claimed: &claimed,
            handler,
            progress: &progress,
        };
        let mut ended = pin!(running.run(chained));
        tokio::select! {
            biased;
            ended = ended.as_mut() => ended,
            never = renewer.run() => match never {},
        }
    }
}

/// A running attempt. Each attempt has its own Tokio task, so rarely used futures are boxed to keep
/// the task small.
struct RunningAttempt<'a> {
    runner: &'a AttemptRunner,
    claim: &'a Arc<HeldClaim>,
    claimed: &'a ClaimedAttempt,
    handler: Arc<dyn Handler>,
    progress: &'a ProgressSignal,
}

/// The resources of an attempt, other than its claim.
struct AttemptResources {
    directory: PathBuf,
    log: LogSink,
    intents: Option<ClaimIntentRecorder>,
}

impl RunningAttempt<'_> {
    async fn run(&self, chained: Option<ChainedClaim>) -> AttemptEnd {
        let ClaimedAttempt { task, step, attempt, .. } = self.claimed;
        let name = format!("{task}-{step}-{attempt}");
        let (is_made, directory) = self.prepare_directory(&name).await;
        let (prepared, outcome) = match &directory {
            Ok(_) => (Input::HandlerReady, None),
            Err(error) => {
                let class = standfast_attempt::FailureClass::Retryable;
                let unsent = ReportedEffect::NotApplied(NotAppliedReason::NotSent);
                let result = HandlerResult::Failed { class };
                (Input::HandlerEnded { result }, Some(outcome::files_failed(error, unsent)))
            }
        };
        let directory = directory.unwrap_or_else(|_| self.runner.directories.path_of(&name));
        let resources = self.resources(directory);
        self.claim.driver.handle(prepared);
        let intents = resources.intents.as_ref();
        let mut reporter =
            AttemptReporter::new(self.claim, self.claimed, intents, chained, outcome);
        let mut is_reported = false;
        while let Some(next) = self.claim.driver.next_step().await {
            match next {
                AttemptStep::StartHandler => {
                    reporter.outcome = Some(self.execute(&resources).await)
                }
                AttemptStep::Complete(failure) => reporter.complete(failure).await,
                AttemptStep::HandBack => Box::pin(reporter.hand_back()).await,
                AttemptStep::End { acknowledge } => is_reported = acknowledge,
            }
        }
        if reporter.has_stdout {
            let HeldClaim { claims, task, at, .. } = &**self.claim;
            Box::pin(log_storage::compact(claims, task, at, self.claimed.round, &resources.log))
                .await;
        }
        if is_made || resources.log.is_spooled() {
            self.runner.directories.remove(&resources.directory).await;
        }
        reporter.end(is_reported)
    }

    /// Creates the attempt's directory, unless it would stay empty. The flag is true if it tried
    /// to.
    async fn prepare_directory(&self, name: &str) -> (bool, Result<PathBuf, FilesError>) {
        let (claimed, directories) = (self.claimed, &self.runner.directories);
        if self.runner.shutdown.is_cancelled() {
            self.claim.driver.handle(Input::Shutdown); // claimed just as the shutdown started
            return (false, Ok(directories.path_of(name)));
        }
        let is_checked = claimed.effect.as_ref().is_some_and(|effect| effect.check.is_some());
        let is_empty = claimed.inputs.is_empty() && claimed.artifact.is_none() && !is_checked;
        match is_empty && !self.handler.uses_directory() {
            true => (false, Ok(directories.path_of(name))),
            false => (true, self.claim.transfer(directories.make(name, &claimed.inputs)).await),
        }
    }

    fn resources(&self, directory: PathBuf) -> AttemptResources {
        let spool = directories::log_spool_path(&directory);
        let log = LogSink::new(LogLimits::default(), Some(&spool));
        let intents = self.claimed.effect.clone().map(|declared| ClaimIntentRecorder {
            claim: self.claim.clone(),
            checker: self.checker(&declared, &directory, &log).map(Arc::new),
            declared: Arc::new(declared),
        });
        AttemptResources { directory, log, intents }
    }

    fn checker(
        &self,
        declared: &ClaimedEffect,
        directory: &Path,
        log: &LogSink,
    ) -> Option<EffectChecker> {
        let check = declared.check.clone()?;
        Some(EffectChecker {
            handler: self.runner.handlers.get(check.uses.as_str())?,
            check,
            step: self.claimed.step.to_string(),
            attempt: self.claimed.attempt,
            round: self.claimed.round,
            traceparent: self.claimed.traceparent.clone(),
            directory: directory.to_owned(),
            directories: self.runner.directories.clone(),
            log: log.clone(),
            secrets: self.runner.secrets.clone(),
        })
    }

    /// Runs the handler until it finishes or is abandoned, and stores its artifacts and log.
    async fn execute(&self, resources: &AttemptResources) -> OutcomeReport {
        let effect = self.claimed.effect.as_ref();
        if let Some(receipt) = effect.and_then(|effect| effect.receipt.clone()) {
            self.claim.driver.handle(Input::HandlerEnded { result: HandlerResult::Succeeded });
            return outcome::already_confirmed(receipt);
        }
        let job = self.job(resources).await;
        let effect = job.effect.clone();
        let report = match &self.claimed.workspace {
            Some(head) if self.handler.uses_workspace() => {
                let run = |job| self.run_or_abandon(job);
                Box::pin(workspace::run_in(&self.runner.workspaces, self.claim, head, job, run))
                    .await
            }
            _ => self.run_or_abandon(job).await,
        };
        self.claim.driver.handle(Input::HandlerEnded { result: outcome::handler_result(&report) });
        let is_sent = effect.is_some_and(|effect| effect.may_have_been_sent());
        let outcome = self.save_result(&resources.directory, report, is_sent).await;
        if !resources.log.is_empty() {
            let HeldClaim { claims, task, at, .. } = &**self.claim;
            Box::pin(log_storage::store_final(claims, task, at, &resources.log)).await;
        }
        outcome
    }

    async fn run_or_abandon(&self, job: HandlerJob) -> HandlerReport {
        let HeldClaim { claims, task, at, .. } = &**self.claim;
        let log = job.log.clone();
        let mut running = pin!(run_handler(self.handler.clone(), job, &self.runner.executor));
        tokio::select! {
            biased;
            report = log_storage::store_while(claims, task, at, &log, running.as_mut()) => report,
            () = self.claim.driver.handler_abandoned() => {
                let why = "the handler did not stop after cancellation";
                HandlerFailure::new(HandlerFailureClass::Cancelled, why).into()
            }
        }
    }

    async fn job(&self, resources: &AttemptResources) -> HandlerJob {
        let claimed = self.claimed;
        let now = self.runner.claims.engine().now().await;
        let secrets = self.runner.secrets.clone();
        let effect = resources.intents.clone().map(|intents| {
            let ClaimedEffect { class, key, is_repeated, .. } = (*intents.declared).clone();
            let effect = HandlerEffect::new(class, key, Arc::new(intents));
            Arc::new(effect.repeated(is_repeated))
        });
        HandlerJob {
            task: claimed.task.to_string(),
            step: claimed.step.to_string(),
            attempt: claimed.attempt,
            round: claimed.round,
            input: claimed.with.clone(),
            literal: claimed.literal.clone(),
            directory: resources.directory.clone(),
            workspace: None,
            artifact: claimed.artifact.clone(),
            deadline: now.map_or(Span::default(), |now| claimed.ends_at.since(now)).to_std(),
            cancel: self.claim.driver.cancellation().clone(),
            log: resources.log.clone(),
            traceparent: claimed.traceparent.clone(),
            last_details: claimed.last_details.clone(),
            progress: self.progress.clone(),
            secrets: Arc::new(NamedSecrets::named_in(&claimed.defined_with, secrets)),
            effect,
        }
    }

    /// Stores the artifacts of a success, and converts the handler's report to the engine's.
    async fn save_result(
        &self,
        directory: &Path,
        report: HandlerReport,
        is_sent: bool,
    ) -> OutcomeReport {
        let success = match report {
            HandlerReport::Succeeded(success) if success.is_already_confirmed => {
                return outcome::already_confirmed(success.output);
            }
            HandlerReport::Succeeded(success) => success,
            HandlerReport::Failed(failure) => return outcome::failed(failure, is_sent),
        };
        let declared = self.claimed.artifact.as_ref();
        let mut names: Vec<String> = declared.into_iter().cloned().collect();
        names.extend(success.artifacts.into_iter().filter(|name| declared != Some(name)));
        let saving = self.runner.directories.save_artifacts(&self.claimed.task, directory, &names);
        match self.claim.transfer(saving).await {
            Ok(artifacts) => OutcomeReport::Succeeded {
                output: success.output,
                artifacts,
                cost: success.cost,
                checkpoint: success.checkpoint,
                then: Value::Array(success.added_steps),
                result: success.result,
            },
            Err(error) => outcome::files_failed(&error, ReportedEffect::Confirmed(success.output)),
        }
    }
}

#[cfg(test)]
mod tests;
