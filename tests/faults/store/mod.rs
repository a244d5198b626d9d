//! Redis outages, failovers, backups and moves.

// The documented commands are for a Linux server, and run under `timeout`.
#[cfg(target_os = "linux")]
mod availability;
mod failover;
mod long_outages;
mod memory_pressure;
mod moves;
mod outages;
mod shop;
mod stale_restore;
