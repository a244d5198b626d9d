//! Aggregates task outcomes and costs by kind. Child tasks count towards their root task.

use std::collections::BTreeMap;

use async_recursion::async_recursion as boxed;
use standfast_domain::rules::permissions::Identity;
use standfast_domain::state::record::{Header, TaskState};

use crate::queries::listing::filter::TaskFilter;
use crate::queries::listing::matching_tasks;
use crate::{Engine, RequestError};

/// Tasks aggregated per page, so that a large report does not monopolise the store.
const TASKS_PER_PAGE: usize = 1_000;

/// Outcomes and costs of a set of tasks.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    pub completed: u64,
    pub failed: u64,
    pub cancelled: u64,
    /// Unfinished tasks.
    pub open: u64,
    /// The cost of all attempts, in millionths of a US dollar.
    pub cost_usd_micros: u64,
    /// Attempts that have ended.
    pub attempts: u64,
    /// Attempts that failed or were handed back.
    pub attempts_lost: u64,
    /// Milliseconds spent waiting for approvers and operators.
    pub waited_for_people_ms: u64,
}

impl Totals {
    /// Returns the cost of all tasks divided by the number of completed ones.
    pub fn cost_per_completed_usd_micros(&self) -> Option<u64> {
        self.cost_usd_micros.checked_div(self.completed)
    }

    /// Returns lost attempts as a rounded percentage of all attempts.
    pub fn attempts_lost_percent(&self) -> Option<u64> {
        (self.attempts_lost * 100 + self.attempts / 2).checked_div(self.attempts)
    }

    fn add(&mut self, header: &Header) {
        self.attempts += header.attempts;
        self.attempts_lost += header.attempts_lost;
        self.waited_for_people_ms += header.people_ms;
        // A chain is one task, whose current generation has the cost of all.
        if !header.is_current_generation() {
            return;
        }
        self.cost_usd_micros = self.cost_usd_micros.saturating_add(header.chain_cost_usd_micros());
        match header.state {
            TaskState::Completed => self.completed += 1,
            TaskState::Failed => self.failed += 1,
            TaskState::Cancelled => self.cancelled += 1,
            TaskState::Queued
            | TaskState::Running
            | TaskState::Waiting
            | TaskState::Blocked
            | TaskState::Cancelling => self.open += 1,
        }
    }
}

/// Totals of the tasks that match a filter and that the caller may see.
#[derive(Debug, Default)]
pub struct Report {
    /// The totals of each kind.
    pub kinds: BTreeMap<String, Totals>,
    /// The totals of all kinds.
    pub total: Totals,
}

impl Report {
    /// Aggregates all pages.
    #[boxed]
    pub async fn read(
        engine: &Engine,
        caller: &Identity,
        filter: &TaskFilter,
    ) -> Result<Self, RequestError> {
        let (mut report, mut from) = (Self::default(), None);
        while let Some(next) = report.add_page(engine, caller, filter, from).await? {
            from = Some(next);
        }
        Ok(report)
    }

    /// Adds one page of tasks, and returns the position of the next.
    #[boxed]
    pub async fn add_page(
        &mut self,
        engine: &Engine,
        caller: &Identity,
        filter: &TaskFilter,
        from: Option<String>,
    ) -> Result<Option<String>, RequestError> {
        let filter = TaskFilter { all_generations: true, ..filter.clone() };
        let (found, next) = matching_tasks(engine, caller, &filter, from, TASKS_PER_PAGE).await?;
        for task in found.into_records() {
            self.kinds.entry(task.meta.kind.to_string()).or_default().add(&task.header);
            self.total.add(&task.header);
        }
        Ok(next)
    }
}
