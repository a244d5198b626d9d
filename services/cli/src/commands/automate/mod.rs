//! Commands that start tasks automatically.

mod definition;
pub mod schedule;
pub mod trigger;
