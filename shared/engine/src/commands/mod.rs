//! Use cases that change tasks.

pub mod answers;
pub mod automation;
pub mod bulk;
pub mod children;
mod corrections;
pub mod fork;
mod ledger;
pub mod limits;
mod lineage;
pub mod overrides;
pub mod plan_analysis;
pub mod purge;
pub mod removal;
pub mod repair;
pub mod rewind;
pub mod signals;
pub mod sources;
pub mod step_control;
pub mod stopping;
pub mod submission;
pub mod submitter;
pub mod task_control;
pub mod tenant_budgets;
pub(crate) mod trace_context;
pub mod uploads;
pub mod workspaces;
