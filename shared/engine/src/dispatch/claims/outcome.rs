//! Validates and stores an attempt's outcome.

use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use serde_json::Value;
use standfast_domain::amounts::{Amounts, USD};
use standfast_domain::commit::batch::ChainedClaim;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, StepId, TaskId, check_name};
use standfast_domain::json::{DEPTH_MAX, OUTPUT_INLINE_BYTES_MAX, check_value};
use standfast_domain::plan::faults::added_steps_message;
use standfast_domain::plan::{Fault, StepPlan};
use standfast_domain::rules::{AddedStepInfo, Command};
use standfast_domain::state::outcome::{
    ARTIFACTS_MAX, Artifact, ErrorDetails, Failure, FailureClass, Outcome, Success,
};
use standfast_domain::state::record::{Key, LastAttempt, Payload, Record};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::{SPAN_MAX, Span};

use super::effects::ReportedEffect;
use super::{ClaimService, ClaimedAttempt, StepClaimRequest};
use crate::commands::submission::{AddedStepsContext, Announced, prepare_added_steps};
use crate::ports::StoreError;
use crate::{EngineError, ExecutionResult};

/// Maximum bytes of an output, including one that is stored as a blob.
pub const OUTPUT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// An outcome as a handler reports it, before validation.
#[derive(Clone, Debug, PartialEq)]
pub enum OutcomeReport {
    Succeeded {
        output: Value,
        /// Artifacts that are already in the blob store.
        artifacts: Vec<Artifact>,
        cost: Amounts,
        /// The name of the checkpoint to record.
        checkpoint: Option<String>,
        /// An array of steps to add, or null for none.
        then: Value,
        /// Sets the task's result.
        result: Option<Value>,
    },
    Failed {
        class: FailureClass,
        message: String,
        /// The minimum delay before a retry.
        retry_after: Option<Span>,
        /// Any output that the handler produced despite the failure.
        output: Value,
        cost: Amounts,
        /// The state of the effect that the step declares.
        effect: ReportedEffect,
        /// The exception that the handler raised.
        error: Option<Box<ErrorDetails>>,
    },
}

impl OutcomeReport {
    /// Creates a failure with only a class and a message.
    pub fn failed(class: FailureClass, message: impl Into<String>) -> Self {
        Self::Failed {
            class,
            message: message.into(),
            retry_after: None,
            output: Value::Null,
            cost: Amounts::default(),
            effect: ReportedEffect::Unknown,
            error: None,
        }
    }
}

impl ClaimService {
    /// Stores an attempt's outcome. A retry after a lost response is accepted. A report from any
    /// worker but the claim's holder fails with `Fenced`. A late report from the last holder also
    /// fails, but it is recorded and its cost is counted.
    #[boxed]
    pub async fn complete(
        &self,
        task: &TaskId,
        at: Attempt,
        report: OutcomeReport,
        actor: Principal,
    ) -> Result<(), EngineError> {
        self.complete_and_claim_next(task, at, report, actor, None).await.map(|_| ())
    }

    /// Like [`ClaimService::complete`], but the same commit also claims a step that the outcome
    /// releases on the same queue, for the same worker. If the response is lost, that claim
    /// expires, as with [`ClaimService::claim`].
    #[boxed]
    pub async fn complete_and_claim_next(
        &self,
        task: &TaskId,
        at: Attempt,
        report: OutcomeReport,
        actor: Principal,
        chained_claim: Option<ChainedClaim>,
    ) -> Result<Option<ClaimedAttempt>, EngineError> {
        let next = chained_claim.clone().map(|chained_claim| (chained_claim, task.clone()));
        let mut done = self.store_report(task, at, report, actor, chained_claim).await?;
        let (Some((chained_claim, task)), Some(step)) = (next, done.chained_step.take()) else {
            return Ok(None);
        };
        let ChainedClaim { worker, principal, length, handlers, .. } = chained_claim;
        let request = StepClaimRequest {
            task,
            step,
            attempt: None,
            worker,
            principal,
            length,
            handlers: Some(handlers),
            request: None,
        };
        match Box::pin(self.assemble_attempt(&request, done.records)).await {
            Ok(claimed) => Ok(Some(claimed)),
            // The lease deferred the start, or the step is an undo that had already run.
            Err(EngineError::Refused(CommandRejection::Fenced { .. })) => Ok(None),
            Err(error) => {
                // The outcome is stored, so failing to load the next step must not fail the call.
                tracing::warn!(task = %request.task, step = %request.step, %error,
                    "failed to load claim");
                Ok(None)
            }
        }
    }

    pub(super) async fn store_report(
        &self,
        task: &TaskId,
        at: Attempt,
        report: OutcomeReport,
        actor: Principal,
        chained_claim: Option<ChainedClaim>,
    ) -> Result<ExecutionResult, EngineError> {
        // Before the failure is stored, so that no other step takes its slot in between.
        if let OutcomeReport::Failed {
            class: FailureClass::RateLimited,
            retry_after: Some(delay),
            ..
        } = &report
        {
            Box::pin(self.engine.back_off(task, &at, *delay)).await?;
        }
        let (outcome, added, cost) = self.check_report(task, &at.step, report).await?;
        let (outcome, usd_micros) = (Box::new(outcome), cost.get(USD));
        let (step, attempt, worker) = (at.step.clone(), at.attempt, at.worker.clone());
        let command = Command::CompleteAttempt { at, outcome, added, cost };
        let wants = vec![Key::Step(step.clone())];
        let timeline = self.engine.timeline().await?;
        let done = self
            .engine
            .execute_with_chained_claim(task, command, actor, wants, chained_claim)
            .await?;
        if done.changed {
            self.engine.counters().count_cost(usd_micros);
        }
        // It may carry a receipt. Other results are computed again if a failover loses them.
        if done.records.step(&step).is_ok_and(|state| state.effects > 0) {
            self.engine.confirm_receipt(timeline).await?;
        } else if step.undo_target().is_some() {
            self.log_undo(task, &step).await?;
        }
        let last = match done.records.get(&Key::Step(step.clone())) {
            Ok(Some(Record::Step(state))) => state.last.clone(),
            _ => None,
        };
        let late =
            |last: LastAttempt| last.late && last.attempt == attempt && last.worker == worker;
        if last.is_some_and(late) {
            return Err(CommandRejection::Fenced { step, attempt }.into());
        }
        Ok(done)
    }

    /// Validates a report. One that exceeds a limit becomes a permanent failure that names the
    /// limit.
    async fn check_report(
        &self,
        task: &TaskId,
        step: &StepId,
        report: OutcomeReport,
    ) -> Result<(Outcome, Vec<AddedStepInfo>, Amounts), EngineError> {
        let refuse = |message: String, cost| {
            let failure = Failure::new(FailureClass::Permanent, message);
            Ok((Outcome::Failed(failure), Vec::new(), cost))
        };
        match report {
            OutcomeReport::Failed { class, message, retry_after, output, cost, effect, error } => {
                let effect = Box::pin(self.effect_end(task, effect)).await?;
                let (message, output) = limit_failure_output(message, output);
                // Cap the delay at the timer limit. A longer one has no representable date.
                let retry_after = retry_after.map(|wait| wait.min(SPAN_MAX));
                let failure = Failure { class, message, retry_after, output, effect, error };
                Ok((Outcome::Failed(failure), Vec::new(), cost))
            }
            OutcomeReport::Succeeded { output, artifacts, cost, checkpoint, then, result } => {
                if let Some(fault) = report_fault(&artifacts, checkpoint.as_deref()) {
                    return refuse(fault, cost);
                }
                let adds = !then.is_null() && then.as_array().is_none_or(|steps| !steps.is_empty());
                let (then, added) = match adds {
                    true => match Box::pin(self.check_added_steps(&then, task, step)).await? {
                        Ok(added) => added,
                        Err(fault) => return refuse(fault, cost),
                    },
                    false => (Vec::new(), Vec::new()),
                };
                let output = match self.accept_value(task, "output", output).await? {
                    Ok(output) => output,
                    Err(fault) => return refuse(fault, cost),
                };
                let result = match result {
                    Some(result) => match self.accept_value(task, "result", result).await? {
                        Ok(result) => Some(result),
                        Err(fault) => return refuse(fault, cost),
                    },
                    None => None,
                };
                let success = Success { output, artifacts, checkpoint, added_steps: then, result };
                Ok((Outcome::Succeeded(success), added, cost))
            }
        }
    }

    /// Checks and stores an output or result. The inner error names the limit that it exceeds.
    async fn accept_value(
        &self,
        task: &TaskId,
        name: &str,
        value: Value,
    ) -> Result<Result<Payload, String>, EngineError> {
        if let Some(Fault { pointer, message }) = check_value(&value, DEPTH_MAX).first() {
            return Ok(Err(format!("invalid {name}: {pointer}: {message}")));
        }
        let bytes = serde_json::to_vec(&value).expect("values are JSON");
        if bytes.len() > OUTPUT_BYTES_MAX {
            let size = bytes.len();
            return Ok(Err(format!(
                "the {name} has {size} bytes, and the limit is {OUTPUT_BYTES_MAX}; store the \
                 data as an artifact"
            )));
        }
        self.store_payload(task, value, bytes).await.map(Ok)
    }

    async fn check_added_steps(
        &self,
        then: &Value,
        task: &TaskId,
        step: &StepId,
    ) -> Result<Result<(Vec<StepPlan>, Vec<AddedStepInfo>), String>, EngineError> {
        let of =
            self.engine.query(task, |view| Ok(AddedStepsContext::new(step, view.meta()?))).await?;
        Ok(self.prepare_steps(then, &of).await?.map_err(|faults| added_steps_message(&faults)))
    }

    /// Validates steps that a running task adds, and declares their queues.
    async fn prepare_steps(
        &self,
        then: &Value,
        of: &AddedStepsContext,
    ) -> Result<Result<(Vec<StepPlan>, Vec<AddedStepInfo>), Vec<Fault>>, EngineError> {
        let handlers = &*self.handlers;
        let check = |announced: &dyn Announced| prepare_added_steps(then, of, handlers, announced);
        let prepared = self.registry.check(check).await?;
        if let Ok((steps, _)) = &prepared {
            self.engine.register_queues_of(steps).await?;
        }
        Ok(prepared)
    }

    pub(crate) async fn store_payload(
        &self,
        task: &TaskId,
        output: Value,
        bytes: Vec<u8>,
    ) -> Result<Payload, EngineError> {
        if bytes.len() <= OUTPUT_INLINE_BYTES_MAX {
            return Ok(Payload::Inline(output));
        }
        let kept = Box::pin(self.blobs.put(task, Bytes::from(bytes)))
            .await
            .map_err(|error| StoreError::Unavailable(error.to_string()))?;
        Ok(Payload::Blob { name: kept.name, bytes: kept.bytes, sha256: kept.sha256 })
    }
}

/// Drops a failure's output if it is too large for its record, and notes that in the message.
fn limit_failure_output(message: String, output: Value) -> (String, Value) {
    let bytes = standfast_expressions::json_bytes(&output);
    if bytes <= OUTPUT_INLINE_BYTES_MAX {
        return (message, output);
    }
    let note = format!(
        "the output of {bytes} bytes was not stored: the limit for a failure is \
         {OUTPUT_INLINE_BYTES_MAX}, so write details to the log"
    );
    (format!("{message} ({note})"), Value::Null)
}

fn report_fault(artifacts: &[Artifact], checkpoint: Option<&str>) -> Option<String> {
    if artifacts.len() > ARTIFACTS_MAX {
        return Some(format!(
            "the attempt produced {} artifacts, and the limit is {ARTIFACTS_MAX}",
            artifacts.len()
        ));
    }
    let fault = check_name(checkpoint?).err()?;
    Some(format!("invalid checkpoint name: {fault}"))
}
