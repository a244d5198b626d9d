//! Stores an intent so that neither a failover nor a restore can make its effect repeat.

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::recovery::{IntentId, LogEntry, LoggedEffect};
use standfast_domain::rules::{Command, EffectReporter, Intent, RecoveryCommand};
use standfast_domain::state::record::{Effect, EffectStatus, Key, NotAppliedReason};
use standfast_domain::state::view::{Attempt, View};
use standfast_domain::time::Span;

use super::{ClaimService, view_error};
use crate::ports::{StoreError, Timeline};
use crate::{EngineError, ExecutionResult};

/// How long the request that has stored an intent may retract it again.
const RETRACTION_WINDOW: Span = Span::from_secs(4);
/// How old an intent must be before a repeated request may rely on it.
const SETTLED_AGE: Span = Span::from_secs(5);
/// The passes of one request. After a retraction, the next one usually holds the step.
const PASSES_MAX: u32 = 3;

impl ClaimService {
    /// Returns the effect's state, or `None` if the attempt has ended.
    #[boxed]
    pub(super) async fn store_intent(
        &self,
        task: &TaskId,
        at: &Attempt,
        intent: &Intent,
        actor: &Principal,
    ) -> Result<Option<Effect>, EngineError> {
        let engine = self.engine();

        let mut error = StoreError::Unreplicated("the intent is not settled yet".to_owned()).into();
        for _ in 0..PASSES_MAX {
            let timeline = engine.timeline().await?;
            let recovered_at = engine.store_status().recovered_at;
            let done = self.execute_intent(task, at, intent, actor).await?;
            let claim = done.records.claim(&at.step).map_err(view_error)?;
            let effect = done.records.effects(&at.step).map_err(view_error)?.remove(&intent.name);
            let Some(effect) = effect.filter(|_| claim.is_some_and(|it| it.attempt == at.attempt))
            else {
                return Ok(None);
            };
            let is_sending =
                effect.status == EffectStatus::InFlight && effect.attempt == at.attempt;
            if !is_sending || !effect.class.needs_durable_store() {
                return Ok(Some(effect));
            }
            let unsettled = effect.intended_at.after(SETTLED_AGE).since(done.now);
            if !done.changed && unsettled.0 > 0 && engine.store().replication().is_some() {
                engine.clock().sleep(unsettled.to_std()).await;
                continue;
            }
            let id = IntentId::of(task, &at.step, &intent.name, &effect);
            match self.secure(&done.records, &id, &effect, timeline).await {
                // A recovery that has ended meanwhile may have found this effect.
                Ok(()) if engine.store_status().recovered_at != recovered_at => {}
                Ok(()) => return Ok(Some(effect)),
                Err(cause) => error = cause,
            }
            if !done.changed || engine.now().await?.since(effect.intended_at) > RETRACTION_WINDOW {
                break;
            }
            // A check or an operator has ruled out the earlier attempts of a repeated effect.
            let how =
                if effect.repeated { NotAppliedReason::Checked } else { NotAppliedReason::NotSent };
            match self.retract_intent(task, at, intent, how, actor).await {
                Ok(()) => {}
                // The store has lost the intent.
                Err(EngineError::Refused(_)) => {
                    engine.core.recovery.add(LogEntry::Outcome(id, None));
                }
                Err(error) => return Err(error),
            }
        }
        Err(error)
    }

    async fn retract_intent(
        &self,
        task: &TaskId,
        at: &Attempt,
        intent: &Intent,
        how: NotAppliedReason,
        actor: &Principal,
    ) -> Result<(), EngineError> {
        let Attempt { step, attempt, epoch, worker } = at.clone();
        let by = EffectReporter { step, name: intent.name.clone(), attempt, epoch, worker };
        let retract = Command::RetractEffect { by, how };
        self.engine().execute(task, retract, actor.clone(), vec![]).await.map(drop)
    }

    async fn execute_intent(
        &self,
        task: &TaskId,
        at: &Attempt,
        intent: &Intent,
        actor: &Principal,
    ) -> Result<ExecutionResult, EngineError> {
        let (engine, step) = (self.engine(), &at.step);
        let mut wants = vec![Key::Header, Key::Effects(step.clone()), Key::Claim(step.clone())];
        if engine.core.recovery.is_enabled() {
            wants.extend([Key::Meta, Key::Definition(step.clone())]);
        }
        engine.keep_job_cancelled(task).await?;
        let indexed = engine.lost_effects_around(task).await?;
        let command = match indexed.is_empty() {
            true => Command::RecordIntent { at: at.clone(), intent: Box::new(intent.clone()) },
            false => Command::Recovery(Box::new(RecoveryCommand::RecordIntent {
                at: at.clone(),
                intent: Box::new(intent.clone()),
                lost: engine.describe_lost(task, step, indexed.clone()).await?,
            })),
        };
        let timeline = engine.timeline().await?;
        let done = engine.execute(task, command, actor.clone(), wants).await?;
        if let Some(effect) = done.records.effects(step).map_err(view_error)?.get(&intent.name)
            && (effect.is_confirmed() || effect.is_open())
        {
            let key = effect.sent_key(task, step, &intent.name);
            for own in indexed
                .iter()
                .filter(|it| it.id.key == key && it.request_sha256 == effect.request_sha256)
            {
                engine.confirm(timeline).await?;
                engine.forget_lost(own).await?;
            }
        }
        Ok(done)
    }

    /// Waits for the replicas and the recovery log.
    async fn secure(
        &self,
        view: &View,
        id: &IntentId,
        effect: &Effect,
        timeline: Timeline,
    ) -> Result<(), EngineError> {
        let engine = self.engine();
        let log = async {
            if engine.core.recovery.is_enabled() {
                let logged = LoggedEffect {
                    id: id.clone(),
                    job: engine.job_of(view).await?,
                    handler: view
                        .definition(&id.step)
                        .map_err(view_error)?
                        .plan
                        .uses
                        .as_str()
                        .to_owned(),
                    request_sha256: effect.request_sha256.clone(),
                    receipt: None,
                };
                engine.log(LogEntry::Intent(logged)).await?;
            }
            Ok(())
        };
        tokio::try_join!(biased; log, engine.confirm(timeline))?;
        match engine.store_pause().await {
            Some(pause) => Err(StoreError::Unreplicated(pause.message().to_owned()).into()),
            None => Ok(()),
        }
    }
}
