//! Use cases that read tasks.

pub mod access;
pub mod approval_requests;
pub mod approvals;
pub mod artifacts;
pub mod attempts;
pub mod builds;
pub mod checkpoints;
pub mod children;
pub(crate) mod claim_guard;
pub mod effects;
pub mod events;
pub mod explanation;
pub mod journal;
pub mod listing;
pub mod logs;
pub mod published;
pub mod queues;
pub mod records;
pub mod reports;
pub mod results;
mod sensitive;
pub mod step_status;
pub mod steps;
pub mod summary;
pub mod task;
pub mod verify;
