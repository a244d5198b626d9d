//! The subcommands, a file each: what may be typed, and what is done about it.

pub mod admin;
pub mod control;
pub mod inspect;
pub mod serve;
pub mod start;
