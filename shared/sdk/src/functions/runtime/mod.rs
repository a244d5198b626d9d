//! Replays and runs functions, as `docs/reference/function-protocol.md` describes.

mod cache;
mod driver;
mod execution;
pub(crate) mod identity;
mod journal;
mod sharing;
mod signals;
mod spec;
#[cfg(test)]
mod vectors;

pub(crate) use cache::Cache;
pub(crate) use driver::{Exit, Host, StoredOutput, drive, ended};
pub(crate) use execution::{Execution, Scope};
pub(crate) use journal::{Journal, RUNTIME};
pub(crate) use spec::{CallSpec, Target};
