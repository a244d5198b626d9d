//! The Rust SDK against real servers.

mod amqp;
mod client;
mod functions;
mod kit;
mod proxy;
mod worker;
