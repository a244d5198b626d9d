//! Authentication, request parsing and error responses, shared by all routes.

pub mod auth;
pub(crate) mod confirmation;
pub(crate) mod cookies;
pub(crate) mod cursor;
pub(crate) mod extract;
pub(crate) mod guard;
pub(crate) mod latency;
mod masked_chunks;
pub(crate) mod masking;
pub(crate) mod problems;
pub(crate) mod scoped;
pub(crate) mod version;
