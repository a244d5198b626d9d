//! Read-only computations over a task: previews, checkpoints and results.

pub mod checkpoints;
pub mod effect_history;
pub mod journal;
pub mod results;
pub mod rewind_plan;
pub mod stop_plan;
