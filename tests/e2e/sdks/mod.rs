//! The SDKs against real servers.

mod python;
mod replay;
mod rust;
