//! Stores a claim under which an effect is sent, so that neither a failover nor a restore can make
//! that effect repeat.

use async_recursion::async_recursion as boxed;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::TaskId;
use standfast_domain::rules::ClaimStep;
use standfast_domain::rules::Command;
use standfast_domain::state::record::{Claim, Definition, Key, MAIN_EFFECT};
use standfast_domain::state::view::{Attempt, View};

use super::{ClaimService, StepClaimRequest, view_error};
use crate::EngineError;
use crate::ports::StoreError;

impl ClaimService {
    /// Repeats a claim with the lost effects of its job.
    #[boxed]
    pub(super) async fn claim_after_recovery(
        &self,
        request: &StepClaimRequest,
        claim: ClaimStep,
    ) -> Result<View, EngineError> {
        let (engine, StepClaimRequest { task, step, .. }) = (self.engine(), request);
        engine.keep_job_cancelled(task).await?;
        let found = engine.describe_lost(task, step).await?;
        let (has_lost, timeline) = (!found.effects.is_empty(), engine.timeline().await?);
        let command = Command::ClaimStep(ClaimStep { lost: Some(Box::new(found)), ..claim });
        let view = self.execute_claim(request, command).await?;
        if has_lost {
            engine.forget_reached(task, step, MAIN_EFFECT, timeline).await?;
        }
        Ok(view)
    }

    /// Waits until the replicas and the recovery log have a claim's intent and its `once` key.
    /// Every path on which an attempt reaches its worker leads through here.
    #[boxed]
    pub(super) async fn secure_claim(
        &self,
        task: &TaskId,
        definition: &Definition,
        claim: &Claim,
    ) -> Result<(), EngineError> {
        let (engine, step) = (self.engine(), &definition.plan.id);
        let (timeline, recovered_at) =
            (engine.timeline().await?, engine.core.recovery.recovered_at());
        let own = [Key::Claim, Key::Definition, Key::Effects].map(|key| key(step.clone()));
        let view = engine.view(task, &[&[Key::Header, Key::Meta], &own[..]].concat()).await?;
        let mut is_stored = view.claim(step).map_err(view_error)?.is_some_and(|it| {
            (&it.worker, it.started_at, &it.permit)
                == (&claim.worker, claim.started_at, &claim.permit)
        });
        let mut once = None;
        if let Some(permit) = claim.permit.as_ref().and_then(|it| it.once.as_ref()) {
            let record = engine.load_once(&permit.key).await?.0.filter(|record| {
                record.holder.as_ref().is_some_and(|it| it.ticket == permit.ticket)
            });
            is_stored &= record.is_some();
            once = record.map(|record| (&permit.key, record));
        }
        if !is_stored {
            let Claim { attempt, epoch, worker, principal, .. } = claim.clone();
            let at = Attempt { step: step.clone(), attempt, epoch, worker };
            self.hand_back(task, at, "the store has lost its claim or key".into(), principal)
                .await?;
            return Err(CommandRejection::Fenced { step: step.clone(), attempt }.into());
        }
        let log_once = async {
            match once {
                Some((key, record)) => engine.log_once(key, record).await,
                None => Ok(()),
            }
        };
        let name = definition.is_claim_intent().then_some(MAIN_EFFECT);
        tokio::try_join!(biased; log_once, self.secure(&view, step, name, timeline))?;
        match engine.core.recovery.recovered_at() == recovered_at {
            true => Ok(()),
            false => Err(StoreError::Unreplicated("a recovery has ended".to_owned()).into()),
        }
    }
}
