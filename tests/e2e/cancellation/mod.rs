//! Cancellation across processes.

mod across_apis;
mod late_results;
mod running_attempts;
