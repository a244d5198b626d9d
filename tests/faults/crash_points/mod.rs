//! Crashes at the named points in `standfast_engine::ports::crash`. After each crash the task
//! continues, and committed work is not repeated.

mod archive;
mod crashing_process;
mod effects;
mod leases;
mod logged_chain;
mod release;
mod replies;
mod steps;
mod submissions;
