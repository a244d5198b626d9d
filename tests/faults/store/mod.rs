//! Redis outages, failovers, backups and moves.

mod backup;
mod failover;
mod long_outages;
mod memory_pressure;
mod moves;
mod outages;
mod shop;
mod stale_restore;
