//! Processes killed at named points (`standfast_engine::runtime::crash`): at each of them everything goes
//! on, and nothing that was stored is done again. What started is counted outside of the product,
//! by the handlers themselves, in a file.
#![allow(clippy::unwrap_used)]

mod crashing_process;
mod effects;
mod leases;
mod release;
mod replies;
mod start_log;
mod steps;
mod submissions;
