//! The rules of Standfast: what a task is and how it may change. A state machine without
//! I/O, clock, randomness, async or logging: time, ids and seeds are arguments.
//!
//! A [`decide::Command`] is decided on a [`view::View`] of the records that it touches; what
//! happens is a list of [`event::Change`]s; [`evolve::evolve`] alone changes records; and
//! [`stage::stage`] turns a batch of changes into one [`commit::Commit`] for a store.
//! [`batch::decide_batch`] puts them together for all commands that wait for one task.

pub mod amounts;
pub mod batch;
pub mod canonical;
pub mod ceiling;
pub mod checkpoints;
pub mod commit;
pub mod decide;
pub mod digest;
mod effect_class;
pub mod error;
pub mod event;
pub mod evolve;
pub mod fork;
pub mod hold;
pub mod ids;
pub mod index;
pub mod invariants;
pub mod json;
pub mod lease;
pub mod notification;
pub mod outcome;
pub mod permissions;
pub mod plan;
pub mod record;
pub mod results;
pub mod retry;
pub mod rewind_plan;
pub mod stage;
pub mod stop_plan;
pub mod superseded;
pub mod time;
pub mod view;
