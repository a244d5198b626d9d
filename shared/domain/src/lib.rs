//! The rules of Standfast: what a task is and how it may change. A state machine without
//! I/O, clock, randomness, async or logging: time, ids and seeds are arguments.
//!
//! A [`rules::Command`] is decided on a [`state::view::View`] of the records that it touches; what
//! happens is a list of [`state::event::Change`]s; [`state::evolve::evolve`] alone changes records; and
//! [`commit::stage::stage`] turns a batch of changes into one [`commit::Commit`] for a store.
//! [`commit::batch::decide_batch`] puts them together for all commands that wait for one task.

pub mod amounts;
pub mod canonical;
pub mod commit;
pub mod digest;
mod effect_class;
pub mod error;
pub mod ids;
pub mod json;
pub mod plan;
pub mod queries;
pub mod retry;
pub mod rules;
pub mod state;
pub mod time;
