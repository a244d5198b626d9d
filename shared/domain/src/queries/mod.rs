//! Read-only computations over a task: previews, checkpoints and results.

pub mod checkpoints;
pub mod effect_history;
pub mod journal;
pub mod lost_workers;
pub mod repeats;
pub mod results;
pub mod rewind_plan;
pub mod sensitive;
pub mod stop_plan;
