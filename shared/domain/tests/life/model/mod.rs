//! An in-memory test harness: a store that follows the contract of `Commit`, and two simulated
//! processes that decide, commit, run follow-up work and check invariants.

pub mod approval_requests;
pub mod children;
pub mod drive;
pub mod forks;
pub mod harness;
pub mod history_checker;
pub mod plans;
mod result_checker;
pub mod stop_plan_checker;
pub mod store;
