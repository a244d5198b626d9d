//! Assembles the engine, stores, brokers and services into processes.

pub mod brokers;
pub mod claims;
pub mod dependencies;
pub mod diagnostics;
pub mod embedded;
pub mod endpoint;
pub mod handlers;
pub mod logging;
pub mod monitoring;
pub mod processes;
pub mod retention;
pub mod signals;
pub mod snapshot;
pub mod stores;
pub mod web;
pub mod worker_process;
