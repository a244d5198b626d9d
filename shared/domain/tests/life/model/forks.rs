//! Forks the harness's task from its current state.

use standfast_domain::error::CommandRejection;
use standfast_domain::ids::TaskId;
use standfast_domain::plan::Plan;
use standfast_domain::rules::Submission;
use standfast_domain::rules::fork::{Inheritance, PlanOfTask, plan_of};
use standfast_domain::state::record::ForkOrigin;

use super::harness::DomainHarness;
use super::history_checker::HistoryChecker;
use super::plans;
use super::stop_plan_checker::{evaluate_on, view_of};

impl DomainHarness {
    /// Forks the task, applying `edit` to its plan.
    pub fn fork(&mut self, edit: impl FnOnce(&mut Plan)) -> Result<Self, CommandRejection> {
        self.fork_from(edit, true)
    }

    /// Forks the task from before its first step, so that no result is inherited.
    pub fn fork_at_beginning(&mut self) -> Result<Self, CommandRejection> {
        self.fork_from(|_| {}, false)
    }

    fn fork_from(
        &mut self,
        edit: impl FnOnce(&mut Plan),
        keeps_results: bool,
    ) -> Result<Self, CommandRejection> {
        let id = TaskId::child(&self.task, ["fork"]);
        let mut view = view_of(&self.task, &self.store.records());
        self.store.load_ledger(&mut view);
        let PlanOfTask { mut plan, templated, named_in_if } = evaluate_on(&mut view, plan_of)?;
        edit(&mut plan);
        let task = self.task.clone();
        let checkpoint = self.header().next_event;
        let begun =
            Inheritance::of_fork(id.clone(), ForkOrigin { task, checkpoint, step: None }, None);
        let inherited = evaluate_on(&mut view, |view| {
            let mut all = begun.clone();
            all.add_effects(view)?;
            if keeps_results {
                all.add_results(view, &plan)?;
            }
            Ok(all)
        })?;
        let inherited = Some(Box::new(inherited));
        let submission =
            Submission { templated, named_in_if, inherited, ..plans::submission(plan) };
        let watch = HistoryChecker::inheriting(&submission, &self.history_checker);
        let store = self.store.beside(&self.task);
        let mut fork = Self::watched(id, submission, watch, store, self.seed, self.soft_max);
        fork.now = self.now;
        Ok(fork)
    }
}
