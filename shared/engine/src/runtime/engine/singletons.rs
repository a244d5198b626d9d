//! Starts delayed, singleton and debounced tasks.

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{CommitId, Scope};
use standfast_domain::error::CommandRejection;
use standfast_domain::flow::{
    Admission, Contender, Exclusion, Liveness, SingletonKey, SingletonState, partition_of,
};
use standfast_domain::ids::{PARTITIONS, Principal, TaskId, TaskKind};
use standfast_domain::plan::flow::TaskFlow;
use standfast_domain::rules::flow::FlowCommand;
use standfast_domain::rules::{Command, Submission};
use standfast_domain::state::record::{Header, Key, Meta, Record, StopMode};

use super::Engine;
use crate::ports::crash;
use crate::runtime::versioned;
use crate::{EngineError, ExecutionResult, retry_on_conflict};

/// Serialises a process's submissions with one key, so that few are created only to be withdrawn.
pub(super) struct KeyLocks([tokio::sync::Mutex<()>; PARTITIONS as usize]);

impl Default for KeyLocks {
    fn default() -> Self {
        Self(std::array::from_fn(|_| tokio::sync::Mutex::new(())))
    }
}

/// Where a key's record is stored.
struct KeyRecord {
    field: String,
    exclusion: Exclusion,
}

impl KeyRecord {
    fn new(submitter: &Principal, flow: &TaskFlow, kind: &TaskKind, key: &SingletonKey) -> Self {
        let kind =
            flow.app.as_ref().map_or_else(|| kind.to_string(), |app| format!("{app}:{kind}"));
        let prefix = if key.exclusion.is_debounce() { "debounce" } else { "singleton" };
        Self { field: format!("{prefix}/{submitter}/{kind}/{}", key.key), exclusion: key.exclusion }
    }

    fn of(meta: &Meta, key: &SingletonKey) -> Self {
        Self::new(&meta.flow.key_owner(&meta.submitted_by), &meta.flow, &meta.kind, key)
    }

    fn scope(&self) -> Scope {
        Scope::Partition(partition_of(&self.field))
    }
}

/// A key's record, and the status of each task that it names.
struct KeyStatus {
    state: Option<SingletonState>,
    version: Option<CommitId>,
    tasks: Vec<(Contender, Liveness)>,
}

impl KeyStatus {
    fn liveness(&self, task: &Contender) -> Liveness {
        self.tasks.iter().find(|(known, _)| known == task).map_or(Liveness::Closed, |it| it.1)
    }
}

impl Engine {
    /// Creates a task that has a key. Returns the key's owner instead if the task joins that.
    pub(super) async fn submit_singleton(
        &self,
        task: &TaskId,
        mut submission: Submission,
        wants: Vec<Key>,
    ) -> Result<ExecutionResult, EngineError> {
        let (by, plan) = (submission.submitted_by.clone(), &submission.plan);
        let key = plan.flow.singleton.as_ref().expect("the caller has checked it");
        let key = KeyRecord::new(&submission.key_owner(), &plan.flow, &plan.kind, key);
        let partition = usize::from(partition_of(&key.field).number());
        let _lock = self.shared.key_locks.0[partition].lock().await;
        let (status, now) = (self.read_key(&key).await?, self.now().await?);
        let open = status.state.as_ref().filter(|it| status.liveness(&it.owner) == Liveness::Open);
        let yields = matches!(key.exclusion, Exclusion::Skip | Exclusion::Join);
        if let Some(state) = open.filter(|_| yields)
            && !self.task_exists(task).await?
        {
            return self.yield_to(&key, &state.owner.task, wants).await;
        }
        submission.plan.flow.debounce(open.map_or(now, |state| state.since), now);
        self.require_queue_capacity(task, &submission).await?;
        let created = self.create(task, submission, by, wants.clone()).await?;
        crash::point("singleton.created");
        match self.start_task(task).await? {
            Some(owner) if yields => self.yield_to(&key, &owner, wants).await,
            Some(_) | None => Ok(created),
        }
    }

    /// Returns the open task that has a submission's singleton key.
    pub(crate) async fn key_holder(
        &self,
        submission: &Submission,
    ) -> Result<Option<TaskId>, EngineError> {
        let plan = &submission.plan;
        let Some(key) = &plan.flow.singleton else { return Ok(None) };
        let key = KeyRecord::new(&submission.key_owner(), &plan.flow, &plan.kind, key);
        let status = self.read_key(&key).await?;
        let open = status.state.as_ref().filter(|it| status.liveness(&it.owner) == Liveness::Open);
        Ok(open.map(|it| it.owner.task.clone()))
    }

    /// Serialises a process's changes to a mailbox, which would otherwise conflict.
    pub(crate) async fn lock_mailbox(&self, id: &TaskId) -> tokio::sync::MutexGuard<'_, ()> {
        self.shared.mailbox_locks.0[usize::from(id.partition().number())].lock().await
    }

    async fn yield_to(
        &self,
        key: &KeyRecord,
        owner: &TaskId,
        wants: Vec<Key>,
    ) -> Result<ExecutionResult, EngineError> {
        if key.exclusion == Exclusion::Skip {
            return Err(CommandRejection::AlreadyRunning(owner.clone()).into());
        }
        let (records, now) = (self.view(owner, &wants).await?, self.now().await?);
        Ok(ExecutionResult { now, changed: false, records, chained_step: None })
    }

    /// Acquires a task's singleton key, and starts the task if it is due. If another task owns the
    /// key, withdraws this one and returns the owner. Idempotent.
    #[boxed]
    pub async fn start_task(&self, task: &TaskId) -> Result<Option<TaskId>, EngineError> {
        let view = self.view(task, &[Key::Header, Key::Meta]).await?;
        let (Ok(header), Ok(meta)) = (view.header(), view.meta()) else { return Ok(None) };
        if header.pending_start().is_none() {
            return Ok(None);
        }
        let key = meta.flow.singleton.as_ref();
        if let Some(key) = key.map(|key| KeyRecord::of(meta, key))
            && !self.is_held_by_ancestor(&key, meta).await?
        {
            let own = Contender { task: task.clone(), created_at: header.created_at };
            match self.acquire_key(&key, &own).await? {
                Admission::Lost(owner) => {
                    self.execute_flow(task, FlowCommand::Withdraw(owner.clone()), Vec::new())
                        .await?;
                    return Ok(Some(owner));
                }
                Admission::Owns(state) if !self.cancel_replaced(&key, &state).await? => {
                    return Ok(None);
                }
                Admission::Owns(_) => {}
            }
        }
        self.execute_flow(task, FlowCommand::Start, Vec::new()).await?;
        Ok(None)
    }

    /// Returns true if a task that waits for this one holds its key. The child task is part of that
    /// run, and must neither yield to it nor replace it.
    async fn is_held_by_ancestor(&self, key: &KeyRecord, meta: &Meta) -> Result<bool, EngineError> {
        let Some(parent) = meta.parent.as_ref().filter(|it| !it.detached) else { return Ok(false) };
        for (holder, liveness) in self.read_key(key).await?.tasks {
            if liveness != Liveness::Closed
                && parent.ancestors.contains(&self.latest_task(&holder.task).await?)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the owner of a task's key, if the task was withdrawn in its favour.
    pub(crate) async fn preferred_owner(
        &self,
        task: &TaskId,
    ) -> Result<Option<(Exclusion, TaskId)>, EngineError> {
        let view = self.view(task, &[Key::Header, Key::Meta]).await?;
        let (Ok(header), Ok(meta)) = (view.header(), view.meta()) else { return Ok(None) };
        let is_withdrawn = header.start_at.is_some() && header.pending_start().is_none();
        let Some(key) = meta.flow.singleton.as_ref().filter(|_| is_withdrawn) else {
            return Ok(None);
        };
        let key = KeyRecord::of(meta, key);
        Ok(self.read_key(&key).await?.state.map(|state| (key.exclusion, state.owner.task)))
    }

    async fn acquire_key(
        &self,
        key: &KeyRecord,
        own: &Contender,
    ) -> Result<Admission, EngineError> {
        retry_on_conflict(|| async {
            let timeline = self.timeline().await?;
            let status = self.read_key(key).await?;
            let liveness = |task: &Contender| status.liveness(task);
            let admission =
                SingletonState::admit(status.state.as_ref(), own, key.exclusion, liveness);
            let is_stored = match &admission {
                Admission::Owns(state) if status.state.as_ref() != Some(state) => {
                    let commit = self.new_commit(key.scope()).guard(&*key.field, status.version);
                    let bytes = versioned::encode(state);
                    self.commit_raw(commit.put(&*key.field, bytes)).await?
                }
                Admission::Owns(_) | Admission::Lost(_) => true,
            };
            self.confirm(timeline).await?;
            Ok(is_stored.then_some(admission))
        })
        .await
    }

    /// Cancels a key's former owners, and returns whether the new owner may start. If not, it is
    /// started when the last of them ends.
    async fn cancel_replaced(
        &self,
        key: &KeyRecord,
        state: &SingletonState,
    ) -> Result<bool, EngineError> {
        let owner = &state.owner.task;
        for replaced in &state.replaced {
            let reason = Some(format!("superseded by task {owner}"));
            let command = match key.exclusion {
                Exclusion::Replace => Command::Stop { reason, mode: StopMode::Halt },
                Exclusion::Debounce { .. } => {
                    Command::Flow(Box::new(FlowCommand::Withdraw(owner.clone())))
                }
                Exclusion::Skip | Exclusion::Join => continue,
            };
            let latest = self.latest_task(&replaced.task).await?;
            match self.execute(&latest, command, Principal::system(), Vec::new()).await {
                Ok(_) | Err(EngineError::Refused(_)) => {} // it is already ending
                Err(error) => return Err(error),
            }
        }
        if state.replaced.is_empty() || key.exclusion.is_debounce() {
            return Ok(true);
        }
        // A task that ended before the record named its successor did not start that successor.
        let status = self.read_key(key).await?;
        Ok(state.replaced.iter().all(|task| status.liveness(task) == Liveness::Closed))
    }

    /// Starts the next owner of a task's key, or removes the key's record if there is none.
    pub(super) async fn release_key(&self, task: &TaskId) -> Result<(), EngineError> {
        let meta = self.read_each(&[(task.clone(), Key::Meta)]).await?.pop();
        let Some(Some(Record::Meta(meta))) = meta else { return Ok(()) };
        let Some(key) = &meta.flow.singleton else { return Ok(()) };
        let key = KeyRecord::of(&meta, key);
        let status = self.read_key(&key).await?;
        let Some(state) = &status.state else { return Ok(()) };
        if status.tasks.iter().all(|(_, liveness)| *liveness == Liveness::Closed) {
            let commit = self.new_commit(key.scope()).guard(&*key.field, status.version);
            self.commit_raw(commit.remove(&*key.field)).await?;
        } else if state.owner.task != *task && !key.exclusion.is_debounce() {
            Box::pin(self.start_task(&state.owner.task)).await?;
        }
        Ok(())
    }

    async fn read_key(&self, key: &KeyRecord) -> Result<KeyStatus, EngineError> {
        let (state, version) = self.load_shared::<SingletonState>(key.scope(), &key.field).await?;
        let tasks: Vec<Contender> = state.iter().flat_map(|it| it.contenders()).cloned().collect();
        let keys: Vec<_> = tasks.iter().map(|it| (it.task.clone(), Key::Header)).collect();
        let mut statuses = Vec::new();
        for (task, record) in tasks.into_iter().zip(self.read_each(&keys).await?) {
            let header = match record {
                // A chain holds the key of its first task.
                Some(Record::Header(first)) => {
                    let (_, latest) = self.latest_generation(&task.task, &first).await?;
                    Some(Header { created_at: first.created_at, ..latest })
                }
                _ => None,
            };
            let liveness = key.exclusion.liveness(&task, header.as_ref());
            statuses.push((task, liveness));
        }
        Ok(KeyStatus { state, version, tasks: statuses })
    }
}
