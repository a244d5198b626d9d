//! Routes about the installation as a whole.

pub(crate) mod console;
pub mod health;
pub(crate) mod limits;
pub(crate) mod openapi;
pub(crate) mod queues;
pub(crate) mod recovery;
pub(crate) mod repairs;
pub(crate) mod reports;
pub(crate) mod session;
pub(crate) mod webhooks;
