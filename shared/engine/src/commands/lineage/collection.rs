//! Stops the tasks that a rewind has replaced, and collects their effects in its task's ledger.

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::rules::Command;
use standfast_domain::rules::lineage::{
    Collection, LineageCommand, cancelled_step, carried_back, collect_effects, replaced_tasks,
};
use standfast_domain::state::record::{CancelledTask, Header, Key, StopMode, TaskState};
use standfast_domain::state::superseded::ReplacedTasks;
use standfast_domain::state::view::View;

use super::members::Members;
use crate::commands::children::Job;
use crate::{Engine, EngineError};

/// The number of effects or steps in one commit. Each effect has a receipt and a short request.
const COLLECTED_MAX: usize = 50;
/// The most cancellations of its own calls that a task lists in its header. Any further one is
/// still found by the identical call, as its predecessor.
const OWN_CANCELLATIONS_MAX: usize = 100;

impl Engine {
    /// Collects as much as possible. The end of a replaced task calls this again.
    #[boxed]
    pub(crate) async fn collect_replaced(&self, task: &TaskId) -> Result<(), EngineError> {
        let Some(driver) = self.core.drivers.start_job(task, Job::Collect) else { return Ok(()) };
        loop {
            self.collect_ended(task).await?;
            if !driver.is_wanted_again() {
                return Ok(());
            }
        }
    }

    async fn collect_ended(&self, task: &TaskId) -> Result<(), EngineError> {
        let read = |view: &View| Ok((replaced_tasks(view)?, view.header()?.clone()));
        let ((listed, header), _) = self.read_consistent(task, read).await?;
        let mut part = Collection { round: header.round, ..Collection::default() };
        let mut room = OWN_CANCELLATIONS_MAX.saturating_sub(header.lineage().cancelled.len());
        for mut replaced in listed {
            let members = self.members(&replaced).await?;
            if replaced.is_stopped && !self.stop_members(task, &replaced, &members).await? {
                continue;
            }
            replaced.parent.child.clone_from(&members.child);
            let mut keys = BTreeSet::new();
            let has_effects = |it: &Header| it.effects > 0 || it.has_superseded;
            // A later task may have the receipt of an earlier one, and then stands for both.
            let senders = members.tasks.iter().rev().filter(|(_, header)| has_effects(header));
            for (member, _) in senders.filter(|_| replaced.is_collected) {
                let read = |view: &View| collect_effects(view, &replaced);
                for (effect, receipt) in self.query(member, read).await? {
                    if keys.insert(effect.key.clone()) {
                        part.effects.push(effect);
                        part.records.extend(receipt);
                    }
                    self.flush(task, &mut part, COLLECTED_MAX).await?;
                }
            }
            if replaced.is_stopped && replaced.successor.is_some() {
                self.carry_back(task, &header, &members, &mut part).await?;
            }
            if replaced.is_collected {
                part.cancelled
                    .extend(self.cancellations(task, &header, &members, &mut room).await?);
            }
            part.finished.push(replaced.parent);
            self.flush(task, &mut part, COLLECTED_MAX).await?;
        }
        self.flush(task, &mut part, 1).await?;
        self.command_lineage(task, LineageCommand::FinishCollection).await.map(drop)
    }

    /// Returns the members that a person has cancelled. Those of the task's own calls use `room`.
    async fn cancellations(
        &self,
        task: &TaskId,
        header: &Header,
        members: &Members,
        room: &mut usize,
    ) -> Result<Vec<CancelledTask>, EngineError> {
        let headers = members.tasks.iter().map(|(_, header)| header).chain([header]);
        let last_generation = headers.map(|it| it.lineage().generation()).max().unwrap_or(1);
        let mut found = Vec::new();
        for (member, header) in &members.tasks {
            if header.state == TaskState::Cancelled || !header.state.is_final() {
                let Some((parent, step)) = self.query(member, cancelled_step).await? else {
                    continue;
                };
                if parent != *task || *room > 0 {
                    *room -= usize::from(parent == *task);
                    found.push(CancelledTask { task: member.clone(), step, last_generation });
                }
            }
        }
        Ok(found)
    }

    /// Commits a part once it has `least` items.
    async fn flush(
        &self,
        task: &TaskId,
        part: &mut Collection,
        least: usize,
    ) -> Result<(), EngineError> {
        let is_full = part.effects.len() + part.finished.len() >= least;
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
        for (member, header) in &members.tasks {
            let is_open = !header.state.is_final();
            let has_work = header.effects + header.children > 0 || header.has_superseded;
            let is_marked = header.lineage().chain.is_some()
                || (replaced.is_collected && has_work)
                || (is_open && !header.is_child);
            if is_marked && header.lineage().superseded.is_none() {
                let mark = LineageCommand::Supersede(task.clone(), replaced.round);
                self.command_lineage(member, mark).await?;
            }
            have_ended &= !is_open;
            // A parent stops its own child tasks.
            if is_open && !header.is_child {
                let reason = Some(format!("task {task} was rewound"));
                let stop = Command::Stop { reason, mode: StopMode::Halt };
                match self.execute(member, stop, Principal::system(), Vec::new()).await {
                    Ok(_) | Err(EngineError::Refused(_)) => {} // it is already ending
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(have_ended)
    }

    /// Gives a rewound generation the usage and the unread signals of its successors. If a person
    /// cancelled those while the rewind was being confirmed, it is cancelled too.
    async fn carry_back(
        &self,
        task: &TaskId,
        header: &Header,
        members: &Members,
        part: &mut Collection,
    ) -> Result<(), EngineError> {
        let chain = header.lineage().chain.as_ref();
        let Some((last, _)) = chain.and_then(|chain| members.last_generation(&chain.first)) else {
            return Ok(());
        };
        let own = self.view(task, &[Key::Header, Key::Gate, Key::Lease, Key::Signals]).await?;
        let read = |view: &View| Ok((carried_back(view, &own)?, view.gate()?.stop));
        let ((carried, payloads), stop) = self.query(last, read).await?;
        if let Some(stop) = stop.filter(|stop| stop.by != Principal::system()) {
            let command = Command::Stop { reason: stop.reason, mode: stop.mode };
            self.execute(task, command, stop.by, Vec::new()).await?;
        }
        part.carried = Some(carried);
        part.records.extend(payloads);
        Ok(())
    }
}
