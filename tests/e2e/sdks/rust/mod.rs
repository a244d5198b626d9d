//! The Rust SDK against real servers.

mod amqp;
mod client;
mod functions;
mod proxy;
mod worker;
