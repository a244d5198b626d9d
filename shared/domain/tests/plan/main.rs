//! Tests of the plan format, in one executable.

mod schema;
mod shorthands;
