//! Routes that change tasks.

pub(crate) mod amend;
pub(crate) mod answers;
pub(crate) mod assignment;
pub(crate) mod attempts;
pub(crate) mod batches;
pub(crate) mod bulk;
pub(crate) mod bulk_rewinds;
pub(crate) mod bulk_stops;
pub(crate) mod forks;
pub(crate) mod hand_over;
pub(crate) mod leases;
pub(crate) mod purges;
pub(crate) mod rewind;
pub(crate) mod rewind_request;
pub(crate) mod signals;
pub(crate) mod standing;
pub(crate) mod stops;
