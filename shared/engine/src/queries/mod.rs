//! Use cases that read tasks.

pub mod journal;
pub mod results;
pub mod verify;
