//! Durable functions: async code that survives crashes, restarts and long waits.
//!
//! A [`Task`] holds the control flow, and its [`Step`]s do the I/O. The result of every call is
//! stored in a journal. To resume a task, a worker runs its code again and replays those results.
//!
//! # Rules for a task's code
//!
//! - Given the same results, it must make the same calls. Do I/O in steps, use [`now`], [`random`]
//!   and [`uuid()`], and do not depend on the order of a `HashMap` or `HashSet`.
//! - For concurrency, use `join!`, `join_all`, streams, or `select!` with `biased;`. Dropping a
//!   [`Call`] cancels it. A call inside `tokio::spawn` or inside a step returns an error.
//! - For a timeout, race a call against [`sleep`]. Tokio's timers are not recorded. While a call is
//!   open, a branch that waits long for anything else may be delayed until a call settles.
//! - The code can be dropped at any `await` and replayed elsewhere, so destructors must not have
//!   side effects.

mod app;
mod call;
mod error;
mod operations;
mod options;
pub(crate) mod runtime;
mod step;
mod task;

pub use app::App;
pub(crate) use app::Definition;
pub use call::Call;
pub use error::CallError;
pub(crate) use operations::format_time;
pub use operations::{
    checkpoint, now, patched, random, request_input, scope, sleep, sleep_until, task_id, timeout,
    uuid, wait_for_signal,
};
pub use options::{InputOptions, SignalOptions, StepOptions, TaskOptions};
pub use step::{Step, Undo, call, run_step};
pub use task::{Task, continue_as_new};
pub(crate) use task::{continuation, task_input};
