//! The state of a task: its records, its events, and the function that applies an event.

pub mod ceiling;
pub mod event;
pub mod evolve;
pub mod format;
pub mod hold;
pub mod index;
pub mod invariants;
pub mod lease;
pub mod ledger;
pub mod notification;
pub mod outcome;
pub mod record;
pub mod superseded;
pub mod upgrade;
pub mod view;
