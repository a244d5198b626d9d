//! Services that are killed, frozen or shut down.

mod kill_resume;
mod leaks;
mod limits;
mod orphaned_steps;
mod random_kills;
mod schedules;
mod shutdown;
mod stalled_workers;
