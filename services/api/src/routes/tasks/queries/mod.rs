//! Routes that read tasks.

pub(crate) mod artifacts;
pub(crate) mod change_listener;
pub(crate) mod checkpoints;
pub(crate) mod children;
pub(crate) mod events;
pub(crate) mod explain;
pub(crate) mod journal;
pub(crate) mod list;
pub(crate) mod logs;
pub(crate) mod questions;
pub(crate) mod results;
pub(crate) mod sse;
pub(crate) mod steps;
pub(crate) mod stream;
pub(crate) mod task_effects;
pub(crate) mod task_filter;
pub(crate) mod updates;
