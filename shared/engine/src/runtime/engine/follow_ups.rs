//! Continues work that did not fit into a commit, immediately or during a sweep.

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::batch::command_for;
use standfast_domain::commit::stage::Wake;
use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::error::DecideError;
use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::rules::Command;
use standfast_domain::state::evolve::header_follow_up;
use standfast_domain::state::index;
use standfast_domain::state::record::{Gate, Key, Record, StepStatus};
use standfast_domain::state::view::{FollowUp, View};
use tokio::sync::mpsc;

use super::{Engine, WeakEngine};
use crate::EngineError;
use crate::ports::{BATCH_MAX, IndexRange};
use crate::runtime::core::DeferredWork;
use crate::runtime::resolve::ExpressionEvaluator;

impl Engine {
    /// Republishes the wakes of steps that may still be ready, and returns whether the broker
    /// confirmed each.
    #[boxed]
    pub async fn resend_wakes(&self, wakes: &[Wake]) -> Vec<bool> {
        self.core.publish_steps(wakes).await
    }

    /// Waits at most `most` for this process's deferred work to finish.
    #[boxed]
    pub async fn finish_follow_ups(&self, most: Duration) {
        let mut pending = self.core.pending_work.subscribe();
        // After a timeout or shutdown, sweeps finish the remaining work.
        let _ = tokio::time::timeout(most, pending.wait_for(|count| *count == 0)).await;
    }

    /// Runs the follow-up of a `work` index entry. Returns false if the entry was stale.
    #[boxed]
    pub async fn follow_up(
        &self,
        task: &TaskId,
        step: Option<&StepId>,
    ) -> Result<bool, EngineError> {
        let Some(step) = step else { return self.continue_task(task).await };
        let keys = [Key::Header, Key::Definition(step.clone()), Key::Step(step.clone())];
        let records = self.read(task, &keys).await?;
        let Some(Some(Record::Step(state))) = records.get(&keys[2]) else { return Ok(false) };
        let has_children = state.children.as_ref().is_some_and(|children| children.needs_work());
        let todo = match state.notifying_chunk {
            Some(_) => FollowUp::NotifyDependents(step.clone()),
            None if has_children => return self.move_children(task, step, None).await,
            None => FollowUp::Release(step.clone()),
        };
        self.execute_follow_up(task, &todo).await
    }

    /// Loads a follow-up's records, evaluates it, and sends the command to the task's lane.
    async fn execute_follow_up(&self, task: &TaskId, todo: &FollowUp) -> Result<bool, EngineError> {
        let now = self.now().await?;
        let mut view = View::new(task.clone());
        loop {
            match command_for(&view, todo, now, &ExpressionEvaluator) {
                Ok(command) => {
                    let done = self.execute(task, command, Principal::system(), Vec::new()).await?;
                    return Ok(done.changed);
                }
                Err(DecideError::Rejected(refusal)) => return Err(refusal.into()),
                Err(DecideError::MissingRecords(keys)) => {
                    self.load_missing(&mut view, keys).await?
                }
            }
        }
    }

    /// Runs the follow-up that the task's header requires: opening, completion checks, ending or
    /// index cleanup.
    pub async fn continue_task(&self, task: &TaskId) -> Result<bool, EngineError> {
        let Some(header) = &self.read_header(task).await? else { return Ok(false) };
        if header.cascade.is_some() {
            self.cascade(task).await?;
        }
        if header.state.is_final() {
            return match header.has_stale_entries {
                true => self.clear_index_entries(task).await.map(|()| true),
                false => Ok(false),
            };
        }
        if header.lineage().is_collecting {
            self.collect_replaced(task).await?;
        }
        match header_follow_up(header) {
            Some(FollowUp::AdvanceEnding) => {
                if header.continued().is_some() {
                    self.start_successor(task).await?;
                }
                if header.children_open > 0 {
                    self.leave_children(task).await?;
                }
                let claimed = self.claimed_steps(task).await?;
                if claimed.is_empty() && header.children > 0 && header.children_open == 0 {
                    self.undo_children(task).await?;
                }
                if header.lineage().chain.is_some() {
                    self.undo_generations(task).await?;
                }
                let command = Command::AdvanceEnding { claimed };
                let done = self.execute(task, command, Principal::system(), Vec::new()).await?;
                Ok(done.changed)
            }
            Some(todo) => self.execute_follow_up(task, &todo).await,
            None => Ok(false),
        }
    }

    async fn continue_latest(&self, task: &TaskId) -> Result<(), EngineError> {
        self.continue_task(&self.latest_task(task).await?).await.map(drop)
    }

    /// Lists the steps of a task that have a claim.
    pub async fn claimed_steps(&self, task: &TaskId) -> Result<Vec<StepId>, EngineError> {
        let range = IndexRange::of_task(task, index::CLAIMS);
        self.read_members(vec![range], |member| Some(index::ClaimEntry::parse(member)?.step)).await
    }

    /// Wakes workers for all unclaimed ready steps of a task.
    async fn wake_task(&self, task: &TaskId) -> Result<(), EngineError> {
        let view = self.view(task, &[Key::Header, Key::Gate]).await?;
        let (Ok(header), Ok(Gate { epoch, .. })) = (view.header(), view.gate()) else {
            return Ok(());
        };
        for names in self.step_ids(task, header).await?.chunks(BATCH_MAX) {
            let steps: Vec<Key> = names.iter().cloned().map(Key::Step).collect();
            let claims: Vec<Key> = names.iter().cloned().map(Key::Claim).collect();
            let claims = self.read(task, &claims).await?;
            let mut wakes = Vec::new();
            for (key, record) in self.read(task, &steps).await? {
                if let (Key::Step(step), Some(Record::Step(state))) = (key, record)
                    && let StepStatus::Ready { queue, .. } = state.status
                    && !claims.get(&Key::Claim(step.clone())).is_some_and(Option::is_some)
                {
                    let (task, attempt) = (task.clone(), state.attempt);
                    wakes.push(Wake { queue, task, step, epoch, attempt });
                }
            }
            self.core.wake(wakes);
        }
        if header.children_open > 0 {
            self.wake_children(task).await?;
        }
        Ok(())
    }

    /// Wakes the ready steps of child tasks, which the parent's hold also blocked.
    async fn wake_children(&self, task: &TaskId) -> Result<(), EngineError> {
        for step in self.steps_with_children(task).await? {
            self.core.defer(DeferredWork::MoveChildren(task.clone(), step.clone(), None));
            let mut from = 0;
            loop {
                let places = self.open_children(task, &step, from, BATCH_MAX).await?;
                let Some(last) = places.last() else { break };
                from = last.index + 1;
                let children = places.iter().map(|position| position.task(task));
                children.for_each(|child| self.core.defer(DeferredWork::WakeReadySteps(child)));
            }
        }
        Ok(())
    }

    /// Removes index entries of steps that never settled in a task that has ended.
    async fn clear_index_entries(&self, task: &TaskId) -> Result<(), EngineError> {
        // A rewind or a failover can reopen the task, which then needs its entries.
        let (scope, field) = (Scope::Task(task.clone()), Key::Header.field());
        let (header, version) = match self.load_record(task, &Key::Header).await? {
            Some((Record::Header(header), version)) if header.state.is_final() => (header, version),
            _ => return Ok(()),
        };
        for names in self.step_ids(task, &header).await?.chunks(BATCH_MAX) {
            let keys: Vec<Key> = names.iter().cloned().map(Key::Step).collect();
            let records = self.read(task, &keys).await?;
            let stale: Vec<IndexChange> = records
                .iter()
                .filter_map(|(key, record)| Some((key, record.as_ref()?)))
                .flat_map(|(key, record)| index::entries(task, key, record))
                .map(IndexChange::remove)
                .collect();
            for part in stale.chunks(BATCH_MAX) {
                let commit = self.new_commit(scope.clone()).guard(&field, Some(version));
                if !self.commit_raw(commit.change_indexes(part.to_vec())).await? {
                    return Ok(()); // the sweep tries again
                }
            }
        }
        self.execute(task, Command::IndexEntriesCleared, Principal::system(), Vec::new()).await?;
        Ok(())
    }
}

/// Runs the work that commits have deferred. After a failure, the index sweeps retry it.
pub(super) async fn run_deferred_work(
    engine: WeakEngine,
    mut later: mpsc::UnboundedReceiver<DeferredWork>,
) {
    while let Some(mut next) = later.recv().await {
        let Some(engine) = engine.upgrade() else { return };
        tokio::spawn(async move {
            let done = match &mut next {
                DeferredWork::Continue(task) => engine.continue_task(task).await.map(|_| ()),
                DeferredWork::ContinueLatest(task) => engine.continue_latest(task).await,
                DeferredWork::WakeReadySteps(task) => engine.wake_task(task).await,
                DeferredWork::MoveChildren(task, step, records) => {
                    engine.move_children(task, step, records.take().map(|it| *it)).await.map(|_| ())
                }
                DeferredWork::MoveAllChildren(task) => engine.move_all_children(task).await,
                DeferredWork::TakeNotices(task) => engine.take_notices(task).await,
                DeferredWork::WakeOverflow(task, queue) => engine.wake_overflow(task, queue).await,
                DeferredWork::SendTreeCommand(task, command) => {
                    engine.command_tree(task, command.clone()).await.map(drop)
                }
                DeferredWork::WakeWaiter(limit, ticket) => engine.wake_waiter(limit, ticket).await,
                DeferredWork::CheckLimit(limit, upkeep) => {
                    engine.check_holders(limit, upkeep).await
                }
                DeferredWork::CheckMail(timer) => engine.fire_mail_timer(timer).await,
                DeferredWork::ReleaseKey(task) => engine.release_key(task).await,
            };
            if let Err(error) = done {
                tracing::debug!(%error, ?next, "follow-up work failed; a scheduler will retry it");
            }
            engine.core.pending_work.send_modify(|count| *count -= 1);
        });
    }
}
