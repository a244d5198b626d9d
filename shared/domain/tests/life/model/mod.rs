//! A task as two processes and a store live it, without any of them: a store of the few rules
//! that `commit.rs` states, and a world that decides, commits, follows up and checks.

pub mod asks;
pub mod children;
pub mod drive;
pub mod forks;
pub mod harness;
pub mod history_checker;
pub mod plans;
mod result_checker;
pub mod stop_plan_checker;
pub mod store;
