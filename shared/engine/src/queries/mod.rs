//! Use cases that read tasks.

pub mod results;
pub mod verify;
