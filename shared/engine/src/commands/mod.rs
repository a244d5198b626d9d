//! Use cases that change tasks.

pub mod answer_schema;
pub mod children;
pub mod fork;
pub mod plan_analysis;
pub mod repair;
pub mod signals;
pub mod stopping;
pub mod submission;
pub(crate) mod trace_context;
