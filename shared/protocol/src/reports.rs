//! Task outcomes and costs, aggregated by kind.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Outcomes and costs of the tasks of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KindReport {
    /// The task kind.
    pub kind: String,
    /// Tasks that completed.
    pub completed: u64,
    /// Tasks that failed.
    pub failed: u64,
    /// Tasks that were cancelled.
    pub cancelled: u64,
    /// Tasks that have not finished.
    pub open: u64,
    /// The cost of all attempts, in millionths of a US dollar.
    pub cost_usd_micros: u64,
    /// Attempts that have ended.
    pub attempts: u64,
    /// Attempts that failed or were handed back.
    pub attempts_lost: u64,
    /// Time spent waiting for approvers and operators, in milliseconds.
    pub waited_for_people_ms: u64,
}

impl KindReport {
    /// Adds another report of the same kind.
    pub fn add(&mut self, other: &Self) {
        self.completed += other.completed;
        self.failed += other.failed;
        self.cancelled += other.cancelled;
        self.open += other.open;
        self.cost_usd_micros += other.cost_usd_micros;
        self.attempts += other.attempts;
        self.attempts_lost += other.attempts_lost;
        self.waited_for_people_ms += other.waited_for_people_ms;
    }
}

/// A report on one page of tasks. `GET /v1/report/totals` covers all pages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportPage {
    /// One entry per kind, sorted by name.
    pub kinds: Vec<KindReport>,
    /// The cursor of the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// A report on all tasks that match a filter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ReportTotals {
    /// One row per kind, sorted by name.
    pub kinds: Vec<ReportRow>,
    /// The sum of all rows. Its `kind` is empty.
    pub total: ReportRow,
}

/// Outcomes and costs, with the ratios derived from them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ReportRow {
    /// The counts and sums.
    #[serde(flatten)]
    pub counts: KindReport,
    /// The cost of all tasks divided by the number of completed tasks. Absent if none completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost_per_completed_usd_micros: Option<u64>,
    /// Lost attempts as a rounded percentage of all attempts. Absent if there were no attempts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts_lost_percent: Option<u64>,
}
