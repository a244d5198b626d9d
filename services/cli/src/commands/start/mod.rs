//! Commands that start tasks.

pub mod init;
pub mod plan;
pub mod result;
pub mod run;
pub mod submit;
pub mod warnings;
