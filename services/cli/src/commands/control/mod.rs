//! Commands that change existing tasks.

pub mod amend;
pub mod answer;
pub mod approve;
pub mod attempt;
pub mod bulk;
pub mod continuation;
pub mod correct;
pub mod escalate;
pub mod fork;
pub mod hand_over;
pub mod lease;
pub mod pause;
mod remedies;
pub mod retry;
mod retry_plan;
pub mod rewind;
pub mod rewind_many;
pub(crate) mod rewind_plan;
pub mod signal;
pub mod source;
pub mod standing;
pub mod stop;
pub mod stop_many;
pub mod take;
