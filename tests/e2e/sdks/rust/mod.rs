//! The Rust SDK against real servers.

mod amqp;
mod client;
mod proxy;
mod worker;
