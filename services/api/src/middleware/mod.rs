//! Authentication, request parsing and error responses, shared by all routes.

pub mod auth;
pub(crate) mod cookies;
pub(crate) mod cursor;
pub(crate) mod extract;
pub(crate) mod guard;
pub(crate) mod latency;
pub(crate) mod problems;
