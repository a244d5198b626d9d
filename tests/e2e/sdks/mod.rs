//! The SDKs against real servers.

mod events;
mod python;
mod replay;
mod rust;
