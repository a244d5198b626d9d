//! Commands that start tasks automatically.

pub mod conversation;
mod definition;
pub mod schedule;
pub mod trigger;
