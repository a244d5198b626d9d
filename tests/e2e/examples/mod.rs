//! Runs the programs and plans in `examples/`.

mod code_fix;
mod correction;
mod fetch_report;
mod plans;
mod refund;
mod release_notes;
mod research;
mod support;
mod workers;
