//! Reads and writes the records of `once` keys.

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{Commit, CommitId, IndexChange, Scope};
use standfast_domain::flow::once::{OnceHolder, OnceKey, OnceRecord};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::once::{Contender, Standing, Verdict, after_deletion, verdict};
use standfast_domain::state::index::SEPARATOR;
use standfast_domain::state::record::{Key, Payload};
use standfast_domain::state::view::View;

use crate::runtime::resolve::once_key;
use crate::runtime::versioned;
use crate::{Engine, EngineError, retry_on_conflict};

/// `TASK|KEY`, for each key whose record may name a step of the task.
const ONCE_KEYS: &str = "once-keys";

/// A step's key and what it may do under it, unless the key cannot be evaluated.
pub(super) struct OnceStatus {
    pub contender: Contender,
    pub decided: Result<DecidedKey, String>,
}

pub(super) struct DecidedKey {
    pub key: OnceKey,
    /// The version of the record on which the verdict rests.
    pub version: Option<CommitId>,
    pub verdict: Verdict,
}

impl Engine {
    /// Returns what would happen if a step with `once` were claimed now. Stores nothing.
    #[boxed]
    pub async fn once_verdict(
        &self,
        task: &TaskId,
        step: &StepId,
    ) -> Result<Option<Verdict>, EngineError> {
        Ok(self.once_status(task, step).await?.and_then(|it| Some(it.decided.ok()?.verdict)))
    }

    /// Returns `None` for a step without `once`.
    #[boxed]
    pub(super) async fn once_status(
        &self,
        task: &TaskId,
        step: &StepId,
    ) -> Result<Option<OnceStatus>, EngineError> {
        let read = |view: &View| match Contender::read(view, step)? {
            Some(contender) => Ok(Some((contender, once_key(view, step)?))),
            None => Ok(None),
        };
        loop {
            let key = match self.query(task, read).await? {
                Some((_, Ok(key))) => key,
                Some((contender, Err(why))) => {
                    return Ok(Some(OnceStatus { contender, decided: Err(why) }));
                }
                None => return Ok(None),
            };
            let (record, version) = self.load_once(&key).await?;
            // Read after the record, so that an earlier attempt never replaces a later one in it.
            let again = self.query(task, read).await?.filter(|it| it.1.as_ref() == Ok(&key));
            let Some((contender, _)) = again else { continue };
            let standing = match record.as_ref().and_then(|it| it.holder.as_ref()) {
                Some(holder) => self.standing(holder).await?,
                None => Standing::default(),
            };
            let job = self.job_of(&self.view(task, &[Key::Header, Key::Meta]).await?).await?;
            let verdict = verdict(&contender, &job, record.as_ref(), &standing, self.now().await?);
            let decided = Ok(DecidedKey { key, version, verdict });
            return Ok(Some(OnceStatus { contender, decided }));
        }
    }

    async fn standing(&self, holder: &OnceHolder) -> Result<Standing, EngineError> {
        let mut lost = match self.core.recovery.may_have_lost_work(self.store()) {
            true => self.lost_effects(Some(&holder.job)).await?,
            false => Vec::new(),
        };
        lost.retain(|it| it.id.task == holder.ticket.task);
        for effect in lost.iter_mut().filter(|it| it.id.step == holder.ticket.step) {
            if let Some(Payload::Blob { .. }) = &effect.receipt {
                effect.receipt = self.read_receipt(effect.receipt.as_ref()).await?;
            }
        }
        self.query(&holder.ticket.task, |view| Standing::read(view, holder, &lost)).await
    }

    pub(crate) async fn load_once(
        &self,
        key: &OnceKey,
    ) -> Result<(Option<OnceRecord>, Option<CommitId>), EngineError> {
        self.load_shared(Scope::Partition(key.partition()), &key.field()).await
    }

    /// Replaces or removes a record. Returns false if it no longer has this version.
    pub(crate) async fn store_once(
        &self,
        key: &OnceKey,
        version: Option<CommitId>,
        record: Option<&OnceRecord>,
    ) -> Result<bool, EngineError> {
        let commit = self.new_commit(Scope::Partition(key.partition())).guard(key.field(), version);
        // A full store must still finish and delete its tasks.
        let commit = Commit { may_exceed_limit: true, ..commit };
        self.commit_raw(match record {
            Some(record) => commit.put(key.field(), versioned::encode(record)),
            None => commit.remove(key.field()),
        })
        .await
    }

    /// Lists a key under a task, before the key's record names that task.
    pub(crate) async fn index_once(&self, task: &TaskId, key: &OnceKey) -> Result<(), EngineError> {
        self.change_indexes(Scope::Task(task.clone()), vec![IndexChange::add(entry(task, key))])
            .await
    }

    /// Copies what a finished task has sent to the records of its keys, and frees the others.
    /// Returns the keys, which stay indexed until the task has been deleted.
    #[boxed]
    pub(crate) async fn detach_once_keys(
        &self,
        task: &TaskId,
    ) -> Result<Vec<OnceKey>, EngineError> {
        let keys = self.read_index(ONCE_KEYS, Some(task)).await?;
        let keys = Vec::from_iter(keys.into_iter().map(OnceKey));
        if !keys.is_empty() {
            let timeline = self.timeline().await?;
            for key in &keys {
                retry_on_conflict(|| self.detach_once_key(task, key)).await?;
            }
            // Even on one server, a failover could lose these writes and precede the deletion.
            self.confirm(timeline).await?;
        }
        Ok(keys)
    }

    async fn detach_once_key(
        &self,
        task: &TaskId,
        key: &OnceKey,
    ) -> Result<Option<()>, EngineError> {
        let (Some(record), version) = self.load_once(key).await? else { return Ok(Some(())) };
        let Some(holder) = record.holder.as_ref().filter(|it| it.ticket.task == *task) else {
            return Ok(Some(()));
        };
        let standing = match self.standing(holder).await {
            Err(error) if error.is_outage() => return Err(error),
            // A task whose archive is lost must remain deletable.
            Err(_) => Standing::unreadable(holder, record.changed_at),
            Ok(standing) if standing.may_send() => return Ok(Some(())), // it has been rewound
            Ok(standing) => standing,
        };
        let left = after_deletion(&record, &standing, self.now().await?);
        Ok(self.store_once(key, version, left.as_ref()).await?.then_some(()))
    }

    pub(crate) async fn unindex_once_keys(
        &self,
        task: &TaskId,
        keys: &[OnceKey],
    ) -> Result<(), EngineError> {
        for part in keys.chunks(crate::ports::BATCH_MAX) {
            let removals = part.iter().map(|key| IndexChange::remove(entry(task, key)));
            self.change_indexes(Scope::Task(task.clone()), removals.collect()).await?;
        }
        Ok(())
    }
}

fn entry(task: &TaskId, key: &OnceKey) -> (&'static str, String) {
    (ONCE_KEYS, [task.as_str(), &key.0].join(SEPARATOR))
}
