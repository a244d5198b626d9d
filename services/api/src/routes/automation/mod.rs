//! Routes for schedules and event triggers.

pub(crate) mod schedules;
pub(crate) mod sources;
pub(crate) mod triggers;
