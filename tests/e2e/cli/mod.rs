//! CLI workflows against an embedded installation.

mod dev_worker;
mod embedded;
mod init;
mod results;
