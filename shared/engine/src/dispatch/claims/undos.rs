//! Keeps a restore from repeating a finished undo that has recorded no effect of its own.

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::amounts::Amounts;
use standfast_domain::commit::batch::claim_keys;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::recovery::{IntentId, LogEntry, LoggedEffect};
use standfast_domain::state::record::{Payload, StepStatus};
use standfast_domain::state::view::View;

use super::{ClaimService, ClaimedAttempt, OutcomeReport, StepClaimRequest, view_error};
use crate::EngineError;

impl ClaimService {
    /// Adds such an undo to the recovery log, if it has succeeded.
    #[boxed]
    pub(super) async fn log_undo(&self, task: &TaskId, step: &StepId) -> Result<(), EngineError> {
        let engine = self.engine();
        if !engine.core.recovery.is_enabled() {
            return Ok(());
        }
        let view = engine.view(task, &claim_keys(step)).await?;
        if let StepStatus::Succeeded { at, .. } = view.step(step).map_err(view_error)?.status
            && let Some(id) = IntentId::of_plain_undo(&view, step, at).map_err(view_error)?
        {
            let logged = LoggedEffect {
                id,
                job: engine.job_of(&view).await?,
                fork: engine.query(task, View::job).await?.fork,
                handler: view.definition(step).map_err(view_error)?.plan.uses.as_str().to_owned(),
                request_sha256: String::new(),
                receipt: Some(Payload::Inline(Value::Null)),
                is_idempotent: false,
            };
            // The undo has run, so refusing its result could only make it run again.
            let _ = engine.log(LogEntry::Intent(logged)).await;
        }
        Ok(())
    }

    /// Completes a claimed undo whose success the store has lost, and then refuses the claim.
    #[boxed]
    pub(super) async fn refuse_finished_undo(
        &self,
        request: &StepClaimRequest,
        claimed: &ClaimedAttempt,
    ) -> Result<(), EngineError> {
        let engine = self.engine();
        let StepClaimRequest { task, step, worker, principal, .. } = request;
        let mut lost = engine.lost_effects_around(task).await?;
        if !lost.is_empty() {
            let own =
                engine.query(task, |it| IntentId::of_plain_undo(it, step, claimed.started_at));
            let key = own.await?.map(|it| it.key);
            lost.retain(|it| Some(&it.id.key) == key.as_ref());
        }
        if lost.is_empty() {
            return Ok(());
        }
        let report = OutcomeReport::Succeeded {
            output: Value::Null,
            artifacts: Vec::new(),
            cost: Amounts::default(),
            checkpoint: None,
            then: Value::Null,
            result: None,
        };
        let timeline = engine.timeline().await?;
        self.store_report(task, claimed.at(worker), report, principal.clone(), None).await?;
        engine.confirm(timeline).await?;
        for entry in &lost {
            engine.forget_lost(entry).await?;
        }
        Err(CommandRejection::Fenced { step: step.clone(), attempt: claimed.attempt }.into())
    }
}
