//! What a Redis or a process of ours can go through without anybody's help: it is named while it
//! lasts, work waits, and afterwards everything goes on as if nothing had been.
#![allow(clippy::unwrap_used)]

mod growth;
mod long_outages;
mod recovery;
mod redis_outages;
mod restore;
mod restored_redis;
mod shutdown;
mod stalled;
mod start_log;
