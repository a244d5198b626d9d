//! Claims steps that have a `once` key.

use async_recursion::async_recursion as boxed;
use standfast_domain::error::CommandRejection;
use standfast_domain::flow::Permit;
use standfast_domain::flow::once::OncePermit;
use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::rules::Command;
use standfast_domain::rules::flow::{FlowCommand, needs_permit};
use standfast_domain::rules::once::{OnceOutcome, Verdict};
use standfast_domain::state::view::View;

use super::once_keys::{DecidedKey, OnceStatus};
use super::{ClaimService, StepClaimRequest};
use crate::{EngineError, retry_on_conflict};

impl ClaimService {
    /// Claims a step that has passed its limits. It acquires its `once` key last, so that it does
    /// not keep others waiting while it waits itself.
    pub(super) async fn claim_keyed(
        &self,
        request: &StepClaimRequest,
        limits: Option<Box<Permit>>,
    ) -> Result<View, EngineError> {
        let step = &request.step;
        let mut claimed = self.claim_with(request, limits.clone()).await;
        // The claim may only have applied its worker's definition, which has added the key.
        if claimed.as_ref().is_ok_and(|view| has_key(view, step) && needs_permit(view, step)) {
            claimed = Box::pin(self.claim_with(request, limits.clone())).await;
        }
        if !matches!(claimed, Err(EngineError::Refused(CommandRejection::OnceKeyRequired(_)))) {
            return claimed;
        }
        let acquired = retry_on_conflict(|| self.acquire_key(&request.task, step)).await?;
        let Some((once, turn)) = acquired else {
            let why = "has the `once` key of another step";
            return Err(CommandRejection::NotClaimable { step: step.clone(), why }.into());
        };
        let attempt = once.ticket.attempt;
        let limits = limits.map_or(Permit { attempt, turn, limits: vec![], once: None }, |it| *it);
        let permit = Permit { once: Some(Box::new(once)), ..limits };
        Box::pin(self.claim_with(request, Some(Box::new(permit)))).await
    }

    /// Returns the step's permit and turn, or `Some(None)` if it does not run now. `None` means
    /// that the key must be read again.
    #[boxed]
    async fn acquire_key(
        &self,
        task: &TaskId,
        step: &StepId,
    ) -> Result<Option<Option<(OncePermit, u32)>>, EngineError> {
        let engine = self.engine();
        let timeline = engine.timeline().await?;
        let status = engine.once_status(task, step).await?;
        let Some(OnceStatus { contender, decided }) = status.filter(|it| it.contender.is_claimable)
        else {
            return Ok(Some(None));
        };
        let (ticket, turn) = (contender.ticket, contender.turn);
        let outcome = match decided {
            Ok(DecidedKey { key, version, verdict }) => match verdict {
                Verdict::Acquire(record) => {
                    engine.index_once(task, &key).await?;
                    // A failover must not lose what the verdict rests on, and keep the record.
                    engine.confirm(timeline).await?;
                    let is_stored = engine.store_once(&key, version, Some(&record)).await?;
                    engine.confirm(timeline).await?;
                    return Ok(is_stored.then_some(Some((OncePermit { key, ticket }, turn))));
                }
                Verdict::Receipt { output, .. } => {
                    engine.confirm(timeline).await?;
                    let bytes = serde_json::to_vec(&output).expect("values are JSON");
                    OnceOutcome::Complete(self.store_payload(task, output, bytes).await?)
                }
                Verdict::Wait(holder) => OnceOutcome::Wait(holder),
                Verdict::Resend(key) => OnceOutcome::Resend(key),
                Verdict::Hold(conflict) => OnceOutcome::Hold(conflict),
            },
            Err(why) => OnceOutcome::Fail(why),
        };
        let is_final = !matches!(outcome, OnceOutcome::Resend(_));
        let command = Command::Flow(Box::new(FlowCommand::Once(ticket, outcome)));
        let done = engine.execute(task, command, Principal::system(), Vec::new()).await?;
        Ok((is_final && done.changed).then_some(None))
    }
}

fn has_key(view: &View, step: &StepId) -> bool {
    view.definition(step).is_ok_and(|it| it.plan.once().is_some())
}
