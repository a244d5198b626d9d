//! The Rust SDK against real servers.

mod amqp;
mod client;
mod proxy;
pub mod rig;
mod worker;
