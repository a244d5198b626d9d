//! Pure functions that render the engine's results as wire types.

pub(crate) mod automation;
pub(crate) mod effect;
pub(crate) mod error_details;
pub(crate) mod event;
mod event_data;
pub(crate) mod explain;
pub(crate) mod hold;
pub(crate) mod journal;
pub(crate) mod lease;
pub(crate) mod limit;
pub(crate) mod message;
pub(crate) mod question;
pub(crate) mod result;
pub(crate) mod scoped;
pub(crate) mod step;
pub(crate) mod stop;
pub(crate) mod task;
pub(crate) mod text;
