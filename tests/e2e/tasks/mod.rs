//! Task features, from submission to result.

mod approvals_and_signals;
mod attempts;
mod child_tasks;
mod flow_control;
mod notifications;
mod queues;
mod results;
mod rewinds;
pub mod submissions;
mod triggers;
mod uncertain_effects;
mod workspaces;
