//! Stores an intent so that neither a failover nor a restore can make its effect repeat.

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::recovery::{IntentId, LogEntry, LoggedEffect};
use standfast_domain::rules::{Command, EffectReporter, Intent, RecoveryCommand};
use standfast_domain::state::record::{Effect, EffectClass, EffectStatus, Key, NotAppliedReason};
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
            if effect.is_confirmed() {
                // Without this, the step could succeed although the ledger has lost its take.
                engine.confirm_receipt(timeline).await?;
            }
            let is_sending =
                effect.status == EffectStatus::InFlight && effect.attempt == at.attempt;
            if !is_sending || effect.class == EffectClass::None {
                return Ok(Some(effect));
            }
            // An idempotent intent is never retracted, because a resend is harmless.
            let is_retractable = effect.class.needs_known_outcome();
            let unsettled = effect.intended_at.after(SETTLED_AGE).since(done.now);
            let is_replicated = engine.store().replication().is_some();
            if is_retractable && !done.changed && unsettled.0 > 0 && is_replicated {
                engine.clock().sleep(unsettled.to_std()).await;
                continue;
            }
            let id = IntentId::of(task, &at.step, &intent.name, &effect);
            match self.secure(&done.records, &at.step, Some(&intent.name), timeline).await {
                // A recovery that has ended meanwhile may have found this effect.
                Ok(()) if engine.store_status().recovered_at != recovered_at => {}
                Ok(()) => return Ok(Some(effect)),
                Err(cause) => error = cause,
            }
            if !is_retractable
                || !done.changed
                || engine.now().await?.since(effect.intended_at) > RETRACTION_WINDOW
            {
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
        if !engine.core.recovery.has_lost_work() {
            let command =
                Command::RecordIntent { at: at.clone(), intent: Box::new(intent.clone()) };
            return engine.execute(task, command, actor.clone(), wants).await;
        }
        engine.keep_job_cancelled(task).await?;
        let lost = engine.describe_lost(task, step).await?;
        let (has_lost, timeline) = (!lost.effects.is_empty(), engine.timeline().await?);
        let record = RecoveryCommand::RecordIntent {
            at: at.clone(),
            intent: Box::new(intent.clone()),
            lost,
        };
        let command = Command::Recovery(Box::new(record));
        let done = engine.execute(task, command, actor.clone(), wants).await?;
        if has_lost {
            engine.forget_reached(task, step, &intent.name, timeline).await?;
        }
        Ok(done)
    }

    /// Waits for the replicas, and logs the effect with a name. `view` has the header and `Meta`.
    pub(super) async fn secure(
        &self,
        view: &View,
        step: &StepId,
        name: Option<&str>,
        timeline: Timeline,
    ) -> Result<(), EngineError> {
        let engine = self.engine();
        // The log must not offer the key of an intent that a failover has lost.
        engine.confirm(timeline).await?;
        if let Some(name) = name.filter(|_| engine.core.recovery.is_enabled()) {
            let job = engine.job_of(view).await?;
            let describe = |view: &View| LoggedEffect::of(view, step, name, &job);
            if let Some(logged) = engine.query_view(&mut view.clone(), describe).await? {
                engine.log(LogEntry::Intent(logged)).await?;
            }
        }
        match engine.store_pause().await {
            Some(pause) => Err(StoreError::Unreplicated(pause.message().to_owned()).into()),
            None => Ok(()),
        }
    }
}
