//! Claiming, renewing and ending attempts.

mod charge;
pub(crate) mod claim;
pub(crate) mod complete;
pub(crate) mod end_attempt;
pub(crate) mod running;
pub(crate) mod stop_attempt;
pub(crate) mod take;
