//! Commands that run a server process.

pub mod api;
pub mod dev;
pub mod scheduler;
pub mod test_server;
pub mod worker;
