//! Turns records into the protocol's types. Everything here is pure, except that `result` loads
//! the records that it still needs.

pub(crate) mod effect;
mod error_details;
pub(crate) mod event;
pub(crate) mod explain;
pub(crate) mod hold;
pub(crate) mod journal;
pub(crate) mod lease;
pub(crate) mod log;
mod readable;
pub(crate) mod result;
pub(crate) mod step;
pub(crate) mod stop;
pub(crate) mod task;
pub(crate) mod text;
