//! Stops the tasks that a rewind has replaced, and lists their effects and cancellations.

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use standfast_domain::error::DecideError;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::rules::Command;
use standfast_domain::rules::lineage::{
    Collection, LineageCommand, carried_back, collect_cancellations, is_uncollected, needs_mark,
    replaced_tasks, rewound_effects,
};
use standfast_domain::state::record::{CarriedState, Header, Key, Phase, TaskState};
use standfast_domain::state::superseded::ReplacedTasks;
use standfast_domain::state::view::View;

use super::members::Members;
use crate::commands::fork::all_forks;
use crate::runtime::creation::revoke_reservation;
use crate::runtime::drivers::Job;
use crate::{Engine, EngineError};

/// The number of steps and cancellations in one commit.
const COLLECTED_MAX: usize = 50;
/// The number of effects that count as one of those. They are short, and share their records.
const ENTRIES_PER_ITEM: usize = 10;

fn read_listed(view: &View) -> Result<(Vec<ReplacedTasks>, Header), DecideError> {
    Ok((replaced_tasks(view)?, view.header()?.clone()))
}

impl Engine {
    /// Collects as much as possible. The end of a replaced task calls this again.
    #[boxed]
    pub(crate) async fn collect_replaced(&self, task: &TaskId) -> Result<(), EngineError> {
        let Some(mut driver) = self.core.drivers.start_job(task, Job::Collect) else {
            return Ok(());
        };
        loop {
            self.collect_ended(task).await?;
            if driver.try_finish() {
                return Ok(());
            }
        }
    }

    /// Makes one pass, even if this process is already making another.
    #[boxed]
    pub(crate) async fn collect_ended(&self, task: &TaskId) -> Result<(), EngineError> {
        let read = |view: &View| Ok((read_listed(view)?, view.forks()?.to_vec()));
        let (((listed, header), forks), _) = self.read_consistent(task, read).await?;
        if let Some(turn) = header.rewinding_turn() {
            self.rewind_conversation(task, turn).await?;
        }
        if listed.iter().any(|it| it.is_collected && it.parent.task == *task) {
            self.collect_for_forks(all_forks(self, task, forks).await?).await?;
        }
        self.collect_listed(task, header, listed).await
    }

    #[boxed]
    async fn collect_listed(
        &self,
        task: &TaskId,
        header: Header,
        listed: Vec<ReplacedTasks>,
    ) -> Result<(), EngineError> {
        let mut part = Collection { round: header.round, ..Collection::default() };
        let may_abandon = header.phase != Phase::Main && header.turn().is_none();
        let mut incomplete = Vec::new();
        let mut have_ended = true;
        for mut replaced in listed {
            let members = self.members(&replaced).await?;
            // If another process has finished first, they may include the tasks of the new run.
            if !self.query(task, |view| is_uncollected(view, &replaced)).await? {
                continue;
            }
            if replaced.is_stopped && !self.stop_members(task, &replaced, &members).await? {
                have_ended = false;
                continue;
            }
            // Only an identical call replaces a named child task, so the ledger needs its effects.
            replaced.parent.child = members.child.clone().filter(|_| replaced.is_collected);
            if may_abandon && !self.check_collected_tasks(task, &replaced).await? {
                incomplete.push((replaced, members));
                continue;
            }
            if replaced.is_collected {
                self.collect_members(task, &replaced, &members, &mut part).await?;
            }
            if !self.check_collected_tasks(task, &replaced).await? {
                let Some(turn) = header.turn() else { return Ok(()) };
                // The later messages could repeat the effects that are now unknown.
                self.close_conversation(&turn.mailbox, u64::MAX, &Principal::system()).await?;
            }
            self.carry_back(task, &header, &replaced, &members, &mut part).await?;
            part.finished.push(replaced.parent);
            self.flush(task, &mut part, COLLECTED_MAX).await?;
        }
        self.flush(task, &mut part, 1).await?;
        if have_ended && !incomplete.is_empty() {
            return self.abandon_collection(task, &header, &incomplete).await;
        }
        self.command_lineage(task, LineageCommand::FinishCollection).await.map(drop)
    }

    /// Completes the ledgers of new forks, which could not find the tasks once they are replaced.
    /// A fork that is still being created fails instead.
    async fn collect_for_forks(&self, forks: BTreeSet<TaskId>) -> Result<(), EngineError> {
        for (fork, mut header) in self.read_headers(Vec::from_iter(forks)).await? {
            if header.is_none() {
                revoke_reservation(self, &fork).await?;
                header = self.read_header(&fork).await?;
            }
            if header.is_some_and(|it| it.lineage().is_collecting) {
                let ((listed, header), _) = self.read_consistent(&fork, read_listed).await?;
                if listed.iter().any(|it| it.parent.task != fork) {
                    self.collect_listed(&fork, header, listed).await?;
                }
            }
        }
        Ok(())
    }

    /// Collects the tasks that still exist, so that a cancelled task can undo them and end.
    #[boxed]
    async fn abandon_collection(
        &self,
        task: &TaskId,
        header: &Header,
        incomplete: &[(ReplacedTasks, Members)],
    ) -> Result<(), EngineError> {
        let mut part = Collection { round: header.round, ..Collection::default() };
        for (replaced, members) in incomplete {
            self.collect_members(task, replaced, members, &mut part).await?;
        }
        // Usage must be added once, and only the last commit cannot be repeated.
        for (replaced, members) in incomplete {
            self.carry_back(task, header, replaced, members, &mut part).await?;
        }
        part.is_abandoned = true;
        self.flush(task, &mut part, 0).await
    }

    /// Adds the effects and the cancellations of some tasks.
    async fn collect_members(
        &self,
        task: &TaskId,
        replaced: &ReplacedTasks,
        members: &Members,
        part: &mut Collection,
    ) -> Result<(), EngineError> {
        let job = self.query(task, View::job).await?;
        for (member, header) in &members.tasks {
            // The claim of an idempotent step is not among the effects that the header counts.
            if header.effects > 0 || header.has_superseded || !header.state.is_final() {
                for entry in
                    self.query(member, |view| rewound_effects(view, replaced, &job)).await?
                {
                    part.rewound.push(entry);
                    self.flush(task, part, COLLECTED_MAX).await?;
                }
            }
            let may_be_cancelled = header.state == TaskState::Cancelled || !header.state.is_final();
            if may_be_cancelled || header.has_superseded {
                for cancelled in self.query(member, collect_cancellations).await? {
                    part.cancelled.push(cancelled);
                    self.flush(task, part, COLLECTED_MAX).await?;
                }
            }
        }
        Ok(())
    }

    /// Commits a part once it has `least` items.
    async fn flush(
        &self,
        task: &TaskId,
        part: &mut Collection,
        least: usize,
    ) -> Result<(), EngineError> {
        let is_full = part.rewound.len().div_ceil(ENTRIES_PER_ITEM)
            + part.cancelled.len()
            + part.finished.len()
            >= least;
        if is_full {
            let next = Collection { round: part.round, ..Collection::default() };
            let command = LineageCommand::Collect(Box::new(std::mem::replace(part, next)));
            self.command_lineage(task, command).await?;
        }
        Ok(())
    }

    /// Marks the tasks as superseded and cancels the open ones. Returns true if all had ended.
    async fn stop_members(
        &self,
        task: &TaskId,
        replaced: &ReplacedTasks,
        members: &Members,
    ) -> Result<bool, EngineError> {
        let mut have_ended = true;
        let mut replaced_by_members = BTreeSet::new();
        for (member, header) in &members.tasks {
            if replaced_by_members.contains(member) {
                continue;
            }
            let mut is_open = !header.state.is_final();
            let mut is_collecting = header.lineage().is_collecting;
            if needs_mark(header, replaced) {
                let mark = LineageCommand::Supersede(task.clone(), replaced.round);
                self.command_lineage(member, mark).await?;
                // A concurrent rewind may have reopened it and changed its child tasks.
                if let Some(marked) = self.read_header(member).await? {
                    let is_own =
                        marked.lineage().superseded.as_ref().is_some_and(|(by, _)| by == task);
                    if marked.turn().is_some() && !is_own {
                        return Ok(false); // a concurrent rewind collects it with its child tasks
                    }
                    have_ended &= marked.round == header.round;
                    is_open |= !marked.state.is_final();
                    is_collecting |= marked.lineage().is_collecting;
                }
            }
            if is_open && is_collecting && header.turn().is_none() {
                // It collects them before it ends, but would skip those with this rewind's mark.
                let uncollected = self.uncollected_tasks(member).await?;
                replaced_by_members.extend(uncollected.into_iter().map(|(task, _)| task));
            }
            have_ended &= !is_open;
            // A parent stops its own child tasks.
            if is_open && !header.is_child {
                let reason = format!("task {task} was rewound");
                self.request_end(member, Command::stop_replaced(header, reason)).await?;
            }
        }
        Ok(have_ended)
    }

    /// Transfers the usage, unread signals and undos of the successors to a rewound generation.
    /// Cancels it if an operator cancelled them while the rewind was being confirmed.
    async fn carry_back(
        &self,
        task: &TaskId,
        header: &Header,
        replaced: &ReplacedTasks,
        members: &Members,
        part: &mut Collection,
    ) -> Result<(), EngineError> {
        let has_successors = replaced.is_stopped && replaced.successor.is_some();
        let chain = header.lineage().chain.as_ref().filter(|_| has_successors);
        let Some(first) = chain.map(|chain| &chain.first) else { return Ok(()) };
        let Some(last) = members.last_generation(first, |_| true) else { return Ok(()) };
        let own = self.view(task, &[Key::Header, Key::Gate, Key::Lease, Key::Signals]).await?;
        let read = |view: &View| Ok((carried_back(view, &own)?, view.gate()?.stop));
        let ((carried, payloads), stop) = self.query(last, read).await?;
        if let Some(stop) = stop.filter(|stop| stop.by != Principal::system()) {
            let command = Command::Stop { reason: stop.reason, mode: stop.mode };
            self.execute(task, command, stop.by, Vec::new()).await?;
        }
        let replaced = members.last_generation(first, Header::may_have_undo).cloned();
        part.carried = Some(CarriedState { replaced, ..carried });
        part.records.extend(payloads);
        Ok(())
    }
}
