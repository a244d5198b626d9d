//! Redis outages, backups and restores.

mod backup;
mod long_outages;
mod outages;
mod stale_restore;
