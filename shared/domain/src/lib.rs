//! Standfast's business rules, as a state machine without I/O, clocks, randomness, async or
//! logging. Time, IDs and seeds are arguments.
//!
//! A [`rules::Command`] is decided against a [`state::view::View`] of a task's records and produces
//! [`state::event::Change`]s. [`state::evolve::evolve`] applies them, and [`commit::stage::stage`]
//! turns them into a [`commit::Commit`]. [`commit::batch::decide_batch`] runs these stages for all
//! pending commands of a task.

pub mod amounts;
pub mod apps;
pub mod arguments;
pub mod callback_urls;
pub mod canonical;
pub mod commit;
pub mod context_changes;
pub mod digest;
mod effect_class;
pub mod error;
pub mod flow;
pub mod ids;
pub mod json;
pub mod mailbox;
pub mod masking;
pub mod patch;
pub mod plan;
pub mod queries;
pub mod recovery;
pub mod retry;
pub mod rules;
pub mod schedule;
pub mod state;
pub mod text;
pub mod time;
