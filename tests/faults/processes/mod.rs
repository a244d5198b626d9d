//! Services that are killed, frozen or shut down.

mod kill_resume;
#[cfg(target_os = "linux")]
mod leaks;
mod limits;
mod orphaned_steps;
mod random_kills;
mod schedules;
mod shutdown;
mod stalled_workers;
