//! End-to-end tests, which use Standfast through its binary, SDKs, examples and documentation.
#![allow(clippy::unwrap_used)]

mod cancellation;
mod cli;
mod cli_commands;
mod dev_server;
mod docs;
mod examples;
mod external_worker;
mod operations;
mod sdks;
mod security;
mod tasks;
