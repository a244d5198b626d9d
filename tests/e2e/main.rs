//! The binary as users run it: commands, fleets of processes, kills, resumes.
#![allow(clippy::unwrap_used)]

mod amqps;
mod attempts;
mod authorities;
mod cli_results;
mod control;
mod embedded;
mod families;
mod kill_resume;
mod late_results;
mod notifications;
mod people;
mod python_sdk;
mod queues;
mod random_kills;
mod results;
mod rewinds;
mod rust_sdk;
mod secrecy;
mod startup;
mod stops;
mod stored_formats;
mod tls;
mod tools;
mod uncertain;
mod workers;
