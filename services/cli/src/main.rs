//! The `standfast` binary: runs plans, inspects and controls tasks, and starts the services.
//!
//! It contains no business rules. Commands call the API, either on a server or embedded in this
//! process.

mod allocator;
mod args;
mod commands;
mod confirm;
mod connect;
mod dispatch;
mod plan_file;
mod progress;
mod show;
mod wiring;

mod exit;
mod failure;
mod output;
mod text;
mod values;

use std::process::ExitCode;

fn main() -> ExitCode {
    match args::parse(std::env::args_os()) {
        Ok(arguments) => dispatch::execute(arguments.command).into(),
        Err(error) => dispatch::refuse(&error).into(),
    }
}
