//! Conformance tests: adapters satisfy their ports, and the repository follows its own rules.
#![allow(clippy::unwrap_used)]

mod broker;
mod store;
mod tidy;
