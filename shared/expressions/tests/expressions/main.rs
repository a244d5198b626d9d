//! Tests of the public API, in one executable.

mod agrees_with_cel;
mod analysis;
mod limits;
mod scenarios;
mod secrets;
