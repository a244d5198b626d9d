//! Tasks in an embedded installation, from submission to end, by their behaviour.
#![allow(clippy::unwrap_used)]

mod attempts;
mod children;
mod effects;
mod failures;
mod flow;
mod parting;
mod retention;
mod sizes;
mod stops;
mod store_faults;
mod submissions;
mod tasks_again;
