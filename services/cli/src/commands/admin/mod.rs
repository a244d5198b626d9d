//! Commands for operators.

pub mod bench;
pub(crate) mod ceiling;
pub mod completions;
pub mod dead;
pub mod doctor;
pub mod health;
pub mod limit;
pub mod purge;
pub mod queue;
pub mod token;
pub mod verify;
pub mod webhook;
