//! Commands that start tasks.

pub mod function;
pub mod init;
pub mod plan;
pub mod result;
pub mod run;
pub mod submit;
mod submitted;
pub mod warnings;
