//! Shared test infrastructure: installations, private servers, mocks and polling.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

pub mod binary;
pub mod certificates;
pub mod cluster;
pub mod embedded;
pub mod hooked_store;
pub mod length;
pub mod mock_http;
pub mod namespace;
pub mod ports;
pub mod private_rabbit;
pub mod private_redis;
pub mod private_s3;
pub mod processes;
pub mod redis_monitor;
pub mod redis_topologies;
pub mod sdk_workers;
pub mod tools;
pub mod wait;

/// Makes an HTTP client of a person or program outside of the product.
#[must_use]
pub fn http_client() -> reqwest::Client {
    standfast_http_client::http_client().build().unwrap()
}
