//! Integration tests, which run the engine, workers and schedulers inside the test process.
#![allow(clippy::unwrap_used)]

mod embedded;
mod services;
