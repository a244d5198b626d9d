//! Supports budgets that the tasks of a tree share.

use standfast_domain::commit::stage::Wake;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Queue, TaskId};
use standfast_domain::rules::TreeCommand;
use standfast_domain::state::index::{parse_ready_member, ready_index};
use standfast_domain::state::lease::{LeaseState, Shortfall, WAITING_MAX};
use standfast_domain::state::record::{Gate, Key, Record};
use standfast_domain::state::view::View;

use crate::ports::IndexRange;
use crate::{Engine, EngineError};

impl Engine {
    /// Reports a shortfall to the task that owns the budget, and returns the error for the worker.
    /// After a crash the step is still ready, so its next claim reports again.
    pub(crate) async fn report_shortfall(&self, shortfall: Box<Shortfall>) -> EngineError {
        let command = TreeCommand::ReportShortfall(shortfall.clone());
        match self.command_tree(&shortfall.budget, command).await {
            Err(error) => error,
            Ok(_) if shortfall.is_running => CommandRejection::BudgetExhausted(shortfall).into(),
            Ok(_) => {
                let why = "belongs to a task whose shared budget is used up";
                CommandRejection::NotClaimable { step: shortfall.step, why }.into()
            }
        }
    }

    /// Wakes the oldest ready steps of a task's partition: more than a waiting list holds, so that
    /// it overflows again if there are others. A needless wake is harmless.
    pub(crate) async fn wake_overflow(
        &self,
        task: &TaskId,
        queue: &Queue,
    ) -> Result<(), EngineError> {
        let first = IndexRange::first_page(task.partition(), &ready_index(queue));
        let page =
            self.store().read_ranges(&[IndexRange { limit: 2 * WAITING_MAX, ..first }]).await?;
        let ready = page.iter().flatten().filter_map(|member| parse_ready_member(member));
        let wants: Vec<_> = ready.map(|(_, task, step)| (task, Key::Step(step))).collect();
        let (states, mut wakes) = (self.read_each(&wants).await?, Vec::new());
        for found in wants.into_iter().zip(states) {
            if let ((task, Key::Step(step)), Some(Record::Step(state))) = found {
                let (queue, epoch) = (queue.clone(), Gate::default().epoch);
                wakes.push(Wake { queue, task, step, epoch, attempt: state.attempt });
            }
        }
        self.core.wake(wakes);
        Ok(())
    }

    /// Returns the leases of ancestors that apply to a task, the nearest first.
    pub async fn ancestor_leases(&self, task: &TaskId) -> Result<Vec<LeaseState>, EngineError> {
        let read =
            |view: &View| Ok(view.ancestor_leases()?.iter().map(|it| it.1.clone()).collect());
        self.query(task, read).await
    }
}
