//! Reapplies the log, and indexes the entries for which no task is ready yet.

use std::collections::{BTreeMap, BTreeSet};

use async_recursion::async_recursion as boxed;
use futures::{StreamExt, TryStreamExt, stream};
use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Partition, Principal, StepId, TaskId};
use standfast_domain::json::OUTPUT_INLINE_BYTES_MAX;
use standfast_domain::recovery::{
    IntentId, LogEntry, LoggedEffect, Restriction, StorePause, outcomes, without_undo,
};
use standfast_domain::rules::{Command, EffectReporter, LostEffects};
use standfast_domain::state::index::SEPARATOR;
use standfast_domain::state::record::{Effect, Key, NotAppliedReason, Payload, StopMode};
use standfast_domain::state::view::View;
use standfast_domain::time::{Span, Time};

use super::segments::read_since;
use super::{Recovery, RecoveryStage};
use crate::blobs::BlobError;
use crate::installation::tokens::TokenService;
use crate::ports::{IndexRange, StoreError, Timeline};
use crate::{Engine, EngineError};

/// `JOB|JSON` of a [`LoggedEffect`].
const LOST_EFFECTS: &str = "lost-effects";
/// `TASK|REASON`, for cancelled tasks that the store has lost altogether.
const LOST_CANCELLATIONS: &str = "lost-cancellations";
/// How much earlier than the loss the log is read, because processes estimate the store's time.
const CLOCK_MARGIN: Span = Span::from_secs(5);
const CONCURRENCY: usize = 32;

pub(super) struct Reapplied {
    /// Whether the log covers the whole lost period.
    pub is_log_complete: bool,
    /// The tasks that were cancelled with an undo in that period.
    pub undone: BTreeSet<TaskId>,
}

impl Engine {
    pub(super) async fn reapply_if_due(&self) {
        if self.store_status().recovery == Some(RecoveryStage::Reapplying)
            && let Ok(Some(recovery)) = self.recovery().await
            && recovery.stage == RecoveryStage::Reapplying
            && let Err(error) = self.reapply(&recovery).await
        {
            tracing::warn!(%error, "failed to reapply the recovery log; retrying");
        }
    }

    /// Idempotent.
    #[boxed]
    pub(super) async fn reapply(&self, recovery: &Recovery) -> Result<Reapplied, EngineError> {
        let timeline = self.timeline().await?;
        let from = Time(recovery.since.0.saturating_sub_unsigned(CLOCK_MARGIN.0));
        let (lines, start) =
            read_since(self.core.blobs()?, from).await.map_err(StoreError::from)?;
        let outcomes = outcomes(lines.iter().flat_map(|line| &line.entries));
        let (mut work, mut undone) = (Vec::new(), BTreeSet::new());
        for line in &lines {
            for entry in &line.entries {
                work.push(self.reapply_entry(entry, line.at, recovery, &outcomes));
                if let LogEntry::Restricted { task, restriction, .. } = entry
                    && *restriction == Restriction::Stop(StopMode::Undo)
                {
                    undone.insert(task.clone());
                }
            }
        }
        stream::iter(work).buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
        self.confirm(timeline).await?;
        let is_log_complete = start.is_some_and(|start| start <= recovery.since);
        let advance = |it: Option<Recovery>| {
            let it = it.filter(|it| it.detected_at == recovery.detected_at && it.is_active())?;
            Some(Recovery { stage: RecoveryStage::Reconciling, is_log_complete, ..it })
        };
        self.change_recovery(advance).await.map(|()| Reapplied { is_log_complete, undone })
    }

    /// Returns the keys of the lost effects that a requested undo has missed.
    #[boxed]
    pub(super) async fn missed_undos(
        &self,
        undone: &BTreeSet<TaskId>,
    ) -> Result<Vec<String>, EngineError> {
        let mut jobs = undone.clone();
        for task in undone {
            jobs.insert(self.job_of(&self.view(task, &[Key::Header, Key::Meta]).await?).await?);
        }
        let (lost, mut keys) = (self.lost_effects(None).await?, Vec::new());
        for LoggedEffect { id, job, .. } in without_undo(&lost) {
            // The request can also be older than the loss.
            let is_undone =
                |view: &View| Ok(view.gate()?.stop.is_some_and(|it| it.mode == StopMode::Undo));
            if jobs.contains(job)
                || jobs.contains(&id.task)
                || self.query(&id.task, is_undone).await?
            {
                keys.push(id.key.clone());
            }
        }
        Ok(keys)
    }

    #[boxed]
    async fn reapply_entry(
        &self,
        entry: &LogEntry,
        at: Time,
        recovery: &Recovery,
        outcomes: &BTreeMap<&IntentId, Option<&Payload>>,
    ) -> Result<(), EngineError> {
        let applied = match entry {
            LogEntry::TokenRevoked(id) => {
                TokenService::new(self.clone()).revoke(id).await.map(drop)
            }
            LogEntry::Restricted { task, by, restriction } => {
                self.restrict_again(task, by, restriction, at).await
            }
            LogEntry::Once(key, record) => self.restore_once(key, record).await,
            LogEntry::Outcome(id, _) => self.settle_again(id, outcomes[id]).await,
            LogEntry::Intent(effect) if recovery.dismissed.contains(&effect.id.key) => Ok(()),
            LogEntry::Intent(effect) => {
                self.index_if_lost(effect, outcomes.get(&effect.id).copied()).await
            }
        };
        match applied {
            Err(EngineError::Refused(_)) => Ok(()), // the task has ended, or already has the change
            applied => applied,
        }
    }

    async fn restrict_again(
        &self,
        task: &TaskId,
        by: &Principal,
        what: &Restriction,
        at: Time,
    ) -> Result<(), EngineError> {
        let reason =
            format!("requested by {by} at {}, before the store went back in time", at.rfc3339());
        let latest = match self.indexed_generations(task).await?.first() {
            Some(current) => self.latest_task(current).await?,
            None => task.clone(),
        };
        let command = Command::reapplying(what.clone(), reason.clone());
        match self.execute_with_chained_claim(&latest, command, by.clone(), Vec::new(), None).await
        {
            Err(error)
                if error.is_not_found()
                    && matches!(what, Restriction::Stop(_) | Restriction::StopTurn) =>
            {
                let entry = IndexChange::add((
                    LOST_CANCELLATIONS,
                    [task.as_str(), &reason].join(SEPARATOR),
                ));
                self.change_indexes(Scope::Task(task.clone()), vec![entry]).await?;
                self.keep_cancelled(task).await
            }
            result => result.map(drop),
        }
    }

    /// Reports the outcome of an effect that the store has as open.
    async fn settle_again(
        &self,
        id: &IntentId,
        receipt: Option<&Payload>,
    ) -> Result<(), EngineError> {
        let stored = self.stored_effect(id).await?;
        let Some(Effect { attempt, worker, .. }) =
            stored.filter(|it| it.is_open() && id.is_latest_of(it))
        else {
            return Ok(());
        };
        let by = EffectReporter {
            step: id.step.clone(),
            name: id.name.clone(),
            attempt,
            epoch: 0,
            worker,
        };
        let command = match self.read_receipt(receipt).await? {
            Some(receipt) => Command::ConfirmEffect { by, receipt },
            None if receipt.is_some() => return Ok(()),
            None => Command::RetractEffect { by, how: NotAppliedReason::NotSent },
        };
        self.execute(&id.task, command, Principal::system(), Vec::new()).await.map(drop)
    }

    async fn index_if_lost(
        &self,
        effect: &LoggedEffect,
        outcome: Option<Option<&Payload>>,
    ) -> Result<(), EngineError> {
        // An earlier pass may not have had its outcome.
        let mut changes = Vec::from_iter(outcome.map(|_| IndexChange::remove(index_entry(effect))));
        let is_recorded = |view: &View| Ok(!effect.is_idempotent && effect.id.is_known_to(view)?);
        // Another task of its job may account for it, also if its own task is lost.
        let is_known = self.query(&effect.id.task, is_recorded).await?
            || self.query(&effect.id.task, |view| effect.is_in_ledger(view)).await?
            || self.query(&effect.job, |view| effect.is_in_ledger(view)).await?;
        if !is_known && outcome != Some(None) {
            let receipt = outcome.flatten().or(effect.receipt.as_ref()).cloned();
            changes
                .push(IndexChange::add(index_entry(&LoggedEffect { receipt, ..effect.clone() })));
        }
        self.change_indexes(Scope::Task(effect.job.clone()), changes).await
    }

    async fn stored_effect(&self, id: &IntentId) -> Result<Option<Effect>, EngineError> {
        self.query(&id.task, |view| Ok(view.effects(&id.step)?.remove(&id.name))).await
    }

    /// Returns `None` if the receipt was deleted with its task.
    pub(crate) async fn read_receipt(
        &self,
        logged: Option<&Payload>,
    ) -> Result<Option<Payload>, StoreError> {
        let Some(Payload::Blob { name, .. }) = logged else { return Ok(logged.cloned()) };
        match self.core.blobs()?.get(name).await {
            Ok(json) if json.len() > OUTPUT_INLINE_BYTES_MAX => Ok(logged.cloned()),
            Ok(json) => Ok(serde_json::from_slice(&json).ok().map(Payload::Inline)),
            Err(BlobError::Missing(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the reason, if the store has lost a task after its cancellation.
    #[boxed]
    pub(crate) async fn lost_cancellation(
        &self,
        task: &TaskId,
    ) -> Result<Option<String>, EngineError> {
        Ok(self.read_index(LOST_CANCELLATIONS, Some(task)).await?.pop())
    }

    /// Cancels a task whose submission has overlapped the recovery that found its cancellation.
    #[boxed]
    pub(crate) async fn keep_cancelled(&self, task: &TaskId) -> Result<(), EngineError> {
        let reason @ Some(_) = self.lost_cancellation(task).await? else { return Ok(()) };
        // A rewind reverses a cancellation.
        if self.read_header(task).await?.is_none_or(|it| it.round > 1) {
            return Ok(());
        }
        let stop = Command::Stop { reason, mode: StopMode::Halt };
        match self.execute(task, stop, Principal::system(), Vec::new()).await {
            Err(EngineError::Refused(_)) => Ok(()), // it has ended
            result => result.map(drop),
        }
    }

    /// Returns the members of an index without their task, for one task or for all.
    pub(crate) async fn read_index(
        &self,
        index: &str,
        task: Option<&TaskId>,
    ) -> Result<Vec<String>, EngineError> {
        let ranges = match task {
            Some(task) => vec![IndexRange::of_task(task, index)],
            None => Partition::all().map(|it| IndexRange::first_page(it, index)).collect(),
        };
        self.read_members(ranges, |it| Some(it.split_once(SEPARATOR)?.1.to_owned())).await
    }

    /// Lists the logged effects of a job, or of all jobs, that the store has no record of.
    #[boxed]
    pub async fn lost_effects(
        &self,
        job: Option<&TaskId>,
    ) -> Result<Vec<LoggedEffect>, EngineError> {
        let members = self.read_index(LOST_EFFECTS, job).await?;
        let parse = |it: &String| {
            serde_json::from_str(it).map_err(|error| StoreError::Corrupt(error.to_string()).into())
        };
        members.iter().map(parse).collect()
    }

    /// Lists the lost effects of a task's job. It reads nothing unless there has been a recovery.
    #[boxed]
    pub(crate) async fn lost_effects_around(
        &self,
        task: &TaskId,
    ) -> Result<Vec<LoggedEffect>, EngineError> {
        if !self.core.recovery.has_lost_work() {
            return Ok(Vec::new());
        }
        let job = self.job_of(&self.view(task, &[Key::Header, Key::Meta]).await?).await?;
        self.lost_effects(Some(&job)).await
    }

    /// Runs before an effect, because the submitting process may have died before its own check.
    pub(crate) async fn keep_job_cancelled(&self, task: &TaskId) -> Result<(), EngineError> {
        if !self.core.recovery.has_lost_work() {
            return Ok(());
        }
        let root = self.root_of(&self.view(task, &[Key::Header, Key::Meta]).await?).await?;
        self.keep_cancelled(&root).await
    }

    /// Returns [`LoggedEffect::job`].
    pub(crate) async fn job_of(&self, view: &View) -> Result<TaskId, EngineError> {
        let own = view.header().ok().and_then(|it| it.lineage().job.as_ref());
        let job = own.or_else(|| view.meta().ok()?.parent.as_ref()?.job.as_ref());
        match job.and_then(|job| job.original.clone()) {
            Some(original) => Ok(original),
            None => self.root_of(view).await,
        }
    }

    /// Returns the conversation, the first task of the chain, or the root of a task.
    async fn root_of(&self, view: &View) -> Result<TaskId, EngineError> {
        let Some(link) = view.meta().ok().and_then(|it| it.parent.as_ref()) else {
            return Ok(view
                .header()
                .ok()
                .and_then(|it| it.series())
                .unwrap_or(view.task())
                .clone());
        };
        let header = self.read_header(&link.ancestors[0]).await?;
        Ok(header.as_ref().and_then(|it| it.series()).unwrap_or(&link.ancestors[0]).clone())
    }

    /// Fails if an undo would report success, but miss an effect that the store has lost.
    pub(crate) async fn check_undo(&self, task: &TaskId) -> Result<(), EngineError> {
        let Some(why) = self.describe_unreached(task, |_| true).await? else { return Ok(()) };
        let why = format!("{why}. You can still cancel it with `--mode halt`");
        Err(CommandRejection::UndoRefused(why).into())
    }

    /// Fails if a new copy of a task's work would not know an effect that the task has sent.
    pub(crate) async fn check_copy(
        &self,
        task: &TaskId,
        refusal: fn(String) -> CommandRejection,
    ) -> Result<(), EngineError> {
        let fork = match self.core.recovery.may_have_lost_work(self.store()) {
            true => self.query(task, View::job).await?.fork,
            false => return Ok(()),
        };
        let why = self.describe_unreached(task, |it| it.fork == fork).await?;
        why.map_or(Ok(()), |why| Err(refusal(why).into()))
    }

    async fn describe_unreached(
        &self,
        task: &TaskId,
        matters: impl Fn(&LoggedEffect) -> bool,
    ) -> Result<Option<String>, EngineError> {
        if self.store_pause().await == Some(StorePause::Reapplying) {
            return Err(StoreError::Unavailable(StorePause::Reapplying.message().to_owned()).into());
        }
        let mut lost = self.lost_effects_around(task).await?;
        lost.retain(matters);
        Ok(lost.first().map(|first| {
            format!(
                "the store has lost {} of its effects, such as {}; let the task reach them again, \
                 or undo them manually and run `standfast recovery dismiss KEY`",
                lost.len(),
                first.id.key
            )
        }))
    }

    /// Reads what the decision about an effect of a step needs.
    #[boxed]
    pub(crate) async fn describe_lost(
        &self,
        task: &TaskId,
        step: &StepId,
    ) -> Result<LostEffects, EngineError> {
        let recovered_at = self.core.recovery.recovered_at();
        let mut effects = self.lost_effects_around(task).await?;
        for own in effects.iter_mut().filter(|it| it.id.task == *task && it.id.step == *step) {
            own.receipt = self.read_receipt(own.receipt.as_ref()).await?;
        }
        let tasks = BTreeSet::from_iter(effects.iter().map(|it| it.id.task.clone()));
        let open = self.tasks_where(Vec::from_iter(tasks), |it| !it.state.is_final()).await?;
        let open_tasks = open.into_iter().map(|(task, _)| task).collect();
        Ok(LostEffects { effects, open_tasks, recovered_at })
    }

    /// Removes the lost effects whose place a step's effect has taken since `timeline` was read.
    #[boxed]
    pub(crate) async fn forget_reached(
        &self,
        task: &TaskId,
        step: &StepId,
        name: &str,
        timeline: Timeline,
    ) -> Result<(), EngineError> {
        let lost = self.lost_effects_around(task).await?;
        let reached = |view: &View| {
            let all = lost.iter().map(|it| Ok(it.is_reached_by(view, step, name)?.then_some(it)));
            all.filter_map(Result::transpose).collect::<Result<Vec<_>, _>>()
        };
        for effect in self.query(task, reached).await? {
            self.confirm(timeline).await?;
            self.forget_lost(effect).await?;
        }
        Ok(())
    }

    pub(crate) async fn forget_lost(&self, effect: &LoggedEffect) -> Result<(), EngineError> {
        let removal = IndexChange::remove(index_entry(effect));
        self.change_indexes(Scope::Task(effect.job.clone()), vec![removal]).await
    }

    /// Lets tasks send a lost effect, and others like it. Returns false if none has the key.
    #[boxed]
    pub async fn dismiss_lost_effect(&self, key: &str) -> Result<bool, EngineError> {
        let mut found = self.lost_effects(None).await?;
        found.retain(|it| it.id.key == key);
        for effect in &found {
            let dismiss = |it: Option<Recovery>| {
                let mut it = it.filter(Recovery::is_active)?;
                it.dismissed.insert(key.to_owned()).then_some(it)
            };
            self.change_recovery(dismiss).await?;
            self.forget_lost(effect).await?;
        }
        Ok(!found.is_empty())
    }
}

fn index_entry(effect: &LoggedEffect) -> (&'static str, String) {
    let json = serde_json::to_string(effect).expect("plain data");
    (LOST_EFFECTS, [effect.job.as_str(), &json].join(SEPARATOR))
}
