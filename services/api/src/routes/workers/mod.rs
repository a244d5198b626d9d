//! Routes that SDK workers call.

pub(crate) mod builds;
pub(crate) mod claims;
pub(crate) mod connection;
pub(crate) mod control;
pub(crate) mod effects;
pub(crate) mod fence;
pub(crate) mod functions;
pub(crate) mod outcomes;
pub(crate) mod polls;
pub(crate) mod progress;
pub(crate) mod registration;
pub(crate) mod uploads;
pub(crate) mod workspaces;
