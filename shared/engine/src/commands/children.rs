//! Creates child tasks, collects their results and cancels those that are no longer needed.
//!
//! Children are created in batches, and leave a notice in their parent's inbox when they finish.
//! Every stage is idempotent and has an index entry, so it resumes after a crash.

mod budget;
mod cascade;
mod creation;
mod deletions;
mod descendants;
mod detach;
mod leftovers;
mod notices;
mod predecessors;
mod results;
mod singletons;
mod undo;

use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::rules::{ChildrenCommand, Command};
use standfast_domain::state::index::{CHILDREN, parse_step_member};
use standfast_domain::state::record::{
    ChildrenState, Definition, Gate, Header, JoinStatus, Key, Phase, Record,
};
use standfast_domain::state::view::View;

pub use self::descendants::DescendantSummary;
pub use self::leftovers::is_displaced;
pub use self::results::ChildResult;
use crate::commands::children::creation::{Creation, start_children};
use crate::commands::children::detach::stop_or_detach_children;
use crate::ports::{IndexRange, Timeline};
use crate::runtime::core::CommittedRecords;
use crate::{Engine, EngineError};

/// The mutable state needed to advance a step's child tasks.
struct ChildrenStep {
    header: Header,
    gate: Gate,
    children: ChildrenState,
    /// The round in which the child tasks were planned.
    round: u32,
    /// These records, and any others that are known at the same header version.
    view: View,
}

impl ChildrenStep {
    /// Returns `None` unless the view has a step with child tasks.
    fn of(view: View, step: &StepId) -> Option<Self> {
        let (Ok(header), Ok(gate), Ok(Some(Record::Step(state)))) =
            (view.header(), view.gate(), view.get(&Key::Step(step.clone())))
        else {
            return None;
        };
        let (header, round) = (header.clone(), state.children_round());
        let children = state.children.as_deref()?.clone();
        Some(Self { header, gate, children, round, view })
    }

    /// Restricts a command to these child tasks, in case a rewind replaces them first.
    fn fence(&self, command: ChildrenCommand) -> ChildrenCommand {
        ChildrenCommand::InRound(self.round, Box::new(command))
    }
}

/// What an action on a step's child tasks has achieved.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// Nothing has changed, and nothing can be done now.
    Stalled,
    /// The step may need more work.
    Partial,
    /// The step needed no more work after the commit, so it need not be read again.
    Done,
}

impl Engine {
    /// Creates, joins, stops or detaches a step's child tasks, as its state requires. Returns false
    /// if there was nothing to do.
    pub(crate) async fn move_children(
        &self,
        task: &TaskId,
        step: &StepId,
        committed: Option<CommittedRecords>,
    ) -> Result<bool, EngineError> {
        let Some(mut driver) = self.core.drivers.start(task, Some(step)) else { return Ok(true) };
        // The input may hold a long list, so it is read once for each round.
        let (mut planned, mut creation, mut moved) = (None, None, false);
        let timeline = self.timeline().await?;
        // Confirming this timeline says nothing about records from before a failover.
        let committed = committed.filter(|it| it.generation == self.store().generation());
        let mut known = committed.and_then(|it| ChildrenStep::of(it.view, step));
        loop {
            let own = match known.take() {
                Some(own) => Some(own),
                None => self.read_children_step(task, step).await?,
            };
            let progress = match own.filter(|it| it.children.needs_work()) {
                Some(own) => {
                    self.advance_children(step, &own, timeline, &mut planned, &mut creation).await?
                }
                None => Progress::Stalled,
            };
            moved |= progress != Progress::Stalled;
            // A child task may have ended during this pass, even if that has changed nothing.
            if progress != Progress::Partial && driver.try_finish() {
                return Ok(moved);
            }
        }
    }

    async fn advance_children(
        &self,
        step: &StepId,
        own: &ChildrenStep,
        timeline: Timeline,
        planned: &mut Option<(u32, Definition)>,
        creation: &mut Option<Creation>,
    ) -> Result<Progress, EngineError> {
        let task = own.view.task();
        if own.children.join == JoinStatus::Reached && own.header.phase == Phase::Main {
            return self.join_children(task, step, own).await;
        }
        if planned.as_ref().is_none_or(|(round, _)| *round != own.round) {
            let read = |view: &View| view.definition_at(step, own.round).cloned();
            let definition = self.query_view(&mut own.view.clone(), read).await?;
            (*planned, *creation) = (Some((own.round, definition)), None);
        }
        let Some((_, definition)) = planned else { return Ok(Progress::Stalled) };
        Ok(match (own.header.phase, own.children.join) {
            // New tasks must not overlap with those that they replace.
            (Phase::Main, JoinStatus::Waiting) if own.header.lineage().is_collecting => {
                Progress::Stalled
            }
            (Phase::Main, JoinStatus::Waiting) => {
                start_children(self, task, definition, own, timeline, creation).await?
            }
            (Phase::Main, JoinStatus::Left | JoinStatus::Stopping | JoinStatus::Detaching)
                if own.children.started < own.children.total =>
            {
                // Another process may still be creating child tasks. They must exist before
                // they can be stopped.
                match self.command_children(task, step, ChildrenCommand::Cut).await? {
                    Progress::Stalled => {
                        start_children(self, task, definition, own, timeline, creation).await?
                    }
                    progress => progress,
                }
            }
            (_, JoinStatus::Stopping | JoinStatus::Finishing | JoinStatus::Detaching) => {
                stop_or_detach_children(self, task, step, own).await?;
                Progress::Done // they end asynchronously; the sweep checks again
            }
            _ => self.command_children(task, step, ChildrenCommand::Leave).await?,
        })
    }

    async fn command_children(
        &self,
        task: &TaskId,
        step: &StepId,
        command: ChildrenCommand,
    ) -> Result<Progress, EngineError> {
        let command = Command::Children { step: step.clone(), command };
        // Without this hint, a batch for many steps is decided again for each missing record.
        let wants = vec![Key::Children(step.clone(), 0), Key::Step(step.clone())];
        let done = self.execute(task, command, Principal::system(), wants).await?;
        let state = done.records.step(step).ok();
        Ok(match state.as_ref().and_then(|state| state.children.as_ref()) {
            _ if !done.changed => Progress::Stalled,
            Some(children) if !children.needs_work() => Progress::Done,
            _ => Progress::Partial,
        })
    }

    /// Returns true if a rewind or retry may have replaced the child tasks since `own` was read.
    async fn is_replaced(
        &self,
        task: &TaskId,
        step: &StepId,
        own: &ChildrenStep,
    ) -> Result<bool, EngineError> {
        let now = self.read_children_step(task, step).await?;
        Ok(now.is_none_or(|now| (now.round, now.children.join) != (own.round, own.children.join)))
    }

    async fn read_children_step(
        &self,
        task: &TaskId,
        step: &StepId,
    ) -> Result<Option<ChildrenStep>, EngineError> {
        let view = self.view(task, &[Key::Header, Key::Gate, Key::Step(step.clone())]).await?;
        Ok(ChildrenStep::of(view, step))
    }

    /// Writes a step's output once enough of its child tasks have completed.
    async fn join_children(
        &self,
        task: &TaskId,
        step: &StepId,
        own: &ChildrenStep,
    ) -> Result<Progress, EngineError> {
        let mut output = self.joined_output(&mut own.view.clone(), step, &own.children).await?;
        if let Some(command) = self.yield_to_singleton(task, step, own, &mut output).await? {
            return self.command_children(task, step, own.fence(command)).await;
        }
        self.command_children(task, step, own.fence(ChildrenCommand::Join(output))).await
    }

    /// Lists the steps of a task that have an unfinished child task.
    pub async fn steps_with_children(&self, task: &TaskId) -> Result<Vec<StepId>, EngineError> {
        let range = IndexRange::of_task(task, CHILDREN);
        self.read_members(vec![range], |member| parse_step_member(member)?.1).await
    }

    /// Makes the steps of an ending task stop waiting for their child tasks, which are then
    /// stopped, awaited or detached according to `on_stop`.
    pub(crate) async fn leave_children(&self, task: &TaskId) -> Result<(), EngineError> {
        for step in self.steps_with_children(task).await? {
            self.command_children(task, &step, ChildrenCommand::Leave).await?;
        }
        Ok(())
    }

    /// Advances the child tasks of all steps of a task.
    pub(crate) async fn move_all_children(&self, task: &TaskId) -> Result<(), EngineError> {
        for step in self.steps_with_children(task).await? {
            self.move_children(task, &step, None).await?;
        }
        Ok(())
    }
}

/// Awaits all of `futures`, at most `at_once` at a time, and returns their outputs in the same
/// order. Unlike with `StreamExt::buffered`, a slow future does not delay the start of others.
async fn buffered<F: Future>(futures: impl Iterator<Item = F>, at_once: usize) -> Vec<F::Output> {
    use futures::{FutureExt, StreamExt};
    let numbered = futures.enumerate().map(|(index, future)| future.map(move |it| (index, it)));
    let numbered = Vec::from_iter(numbered);
    let mut outputs = Vec::from_iter(numbered.iter().map(|_| None));
    let mut finished = futures::stream::iter(numbered).buffer_unordered(at_once);
    while let Some((index, output)) = finished.next().await {
        outputs[index] = Some(output);
    }
    outputs.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn outputs_keep_the_order_of_their_futures() {
        let futures = [3, 0, 1].into_iter().map(|polls| async move {
            for _ in 0..polls {
                tokio::task::yield_now().await;
            }
            polls
        });
        assert_eq!(buffered(futures, 3).await, [3, 0, 1]);
    }
}
