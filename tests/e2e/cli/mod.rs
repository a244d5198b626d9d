//! CLI workflows against an embedded installation.

mod embedded;
mod results;
