//! The SDKs against real servers.

mod python;
mod rust;
